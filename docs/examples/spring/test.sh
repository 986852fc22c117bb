#!/bin/sh
# Creates the topic and runs the test. Usage: quorate up --chaos -- sh test.sh [MAVEN-OPTIONS]
set -e
quorate mqadmin updateTopic -c DefaultCluster -t payments > /dev/null
if [ -n "$QUORATE_CA_FILE" ]; then
  set -- -Dtls.enable=true -Dtls.test.mode.enable=false -Dtls.client.authServer=true \
    -Dtls.client.trustCertPath="$QUORATE_CA_FILE" "$@"
fi
exec mvn --batch-mode --quiet test "$@"
