//! The counterpart of client.py, with the same arguments and output. This SDK has no push consumer.

use std::time::Duration;
use std::{env, io, thread};

use rocketmq::conf::{ClientOption, ProducerOption, SimpleConsumerOption};
use rocketmq::error::ClientError;
use rocketmq::model::common::{FilterExpression, FilterType};
use rocketmq::model::message::MessageBuilder;
use rocketmq::{Producer, SimpleConsumer};
use tokio::time::sleep;

const KEYS: [&str; 3] = ["a", "b", "c"];
const PAUSE: Duration = Duration::from_millis(100);
const INVISIBLE: Duration = Duration::from_secs(10);

async fn failed(what: &str, error: ClientError) {
    eprintln!("{what} failed: {error}");
    sleep(PAUSE).await;
}

async fn receive_once(consumer: &SimpleConsumer, topic: &str) -> Result<(), ClientError> {
    let all = FilterExpression::new(FilterType::Tag, "*");
    for message in consumer.receive_with(topic, &all, 16, INVISIBLE).await? {
        println!("simple {}", String::from_utf8_lossy(message.body()));
        consumer.ack(&message).await?;
    }
    Ok(())
}

async fn receive(consumer: &SimpleConsumer, topic: &str) {
    loop {
        if let Err(error) = receive_once(consumer, topic).await {
            failed("receive or ack", error).await;
        }
    }
}

async fn send_once(producer: &Producer, topic: &str, key: &str, number: u64) -> Result<(), ClientError> {
    let body = format!("{key} {number}").into_bytes();
    let message = MessageBuilder::fifo_message_builder(topic.to_owned(), body, key.to_owned()).build()?;
    producer.send(message).await.map(drop)
}

async fn send(producer: &Producer, topic: &str) {
    let stdin = thread::spawn(|| io::copy(&mut io::stdin(), &mut io::sink()));
    for number in (0..).take_while(|_| !stdin.is_finished()) {
        for key in KEYS {
            while let Err(error) = send_once(producer, topic, key, number).await {
                failed("send", error).await;
            }
            println!("sent {key} {number}");
            sleep(PAUSE).await;
        }
    }
    println!("done");
}

#[tokio::main]
async fn main() -> Result<(), ClientError> {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let [endpoint, topic] = &arguments[..] else { panic!("usage: sdk-client ENDPOINT TOPIC") };
    let mut client = ClientOption::default();
    client.set_access_url(endpoint);

    let mut options = SimpleConsumerOption::default();
    options.set_topics(vec![topic]);
    options.set_consumer_group(format!("{topic}-simple"));
    let mut simple = SimpleConsumer::new(options, client.clone())?;
    simple.start().await?;

    let mut options = ProducerOption::default();
    options.set_topics(vec![topic]);
    let mut producer = Producer::new(options, client)?;
    producer.start().await?;

    tokio::join!(receive(&simple, topic), send(&producer, topic));
    Ok(())
}
