#!/bin/sh
# Usage: backend.sh NAME ADDRESS
# Runs an nginx that serves a public page, and a report that requires the password in APP__PASSWORD.
set -e
umask 077
mkdir -p "$1" && cd "$1"
echo "hello from $1" > index.html
echo "42 orders" > report
printf 'app:{PLAIN}%s\n' "$APP__PASSWORD" > users
cat > nginx.conf <<END
daemon off; master_process off; pid nginx.pid;
events {}
http {
    access_log off;
    client_body_temp_path tmp; proxy_temp_path tmp; fastcgi_temp_path tmp; uwsgi_temp_path tmp; scgi_temp_path tmp;
    server {
        listen $2;
        root .;
        location = / { try_files /index.html =404; }
        location / { auth_basic app; auth_basic_user_file users; }
    }
}
END
exec nginx -p "$PWD" -c nginx.conf
