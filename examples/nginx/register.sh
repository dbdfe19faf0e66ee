#!/bin/sh
# Usage: register.sh NAME ADDRESS DELAY
# Runs a backend, registers it while it is healthy, and restarts it DELAY after a change of /app.
exec spinney register "/services/web/$1" "$2" --check "curl -fs http://$2/" -- \
    spinney run --env /app --on-change restart --quiet-for "$3" -- sh backend.sh "$1" "$2"
