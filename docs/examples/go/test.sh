#!/bin/sh
# Creates the topics and runs the tour. Usage: quorate up enablePropertyFilter=true -- sh test.sh
set -e
for topic in orders steps invoices reminders refunds %DLQ%refunding; do
  quorate mqadmin updateTopic -c DefaultCluster -t $topic > /dev/null
done
exec go run .
