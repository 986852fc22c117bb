#!/bin/sh
# Creates the topics and runs the tour. Usage: quorate up enablePropertyFilter=true -- sh test.sh
set -e
for topic in orders steps invoices reminders refunds %DLQ%refunding; do
  quorate mqadmin updateTopic -c DefaultCluster -t $topic > /dev/null
done
if [ -n "$QUORATE_CA_FILE" ]; then
  set -- -Dtls.enable=true -Dtls.test.mode.enable=false -Dtls.client.authServer=true \
    -Dtls.client.trustCertPath="$QUORATE_CA_FILE" "$@"
fi
mvn --batch-mode --quiet org.apache.maven.plugins:maven-dependency-plugin:3.11.0:build-classpath -Dmdep.outputFile=target/classpath
exec java -cp "$(cat target/classpath)" "$@" Tour.java
