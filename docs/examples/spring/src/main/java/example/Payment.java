package example;

/** The ID identifies the payment, however often it is sent or delivered. */
public record Payment(String id, long cents) {}
