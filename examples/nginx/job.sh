#!/bin/sh
# Fetches the report through the proxy. The password goes through a pipe, so that `ps` does not show it.
credentials=$(printf 'app:%s' "$APP__PASSWORD" | base64 -w0)
echo "Authorization: Basic $credentials" | curl -fsS -H @- http://127.0.0.1:8000/report
