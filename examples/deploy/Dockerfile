# The image of the `spinney` binary. Build it with the root of the repository as the context.
# For your own application, remove `--features cli`, and change the ENTRYPOINT.
FROM rust:1.100-trixie AS build
COPY . /src
RUN cargo install --path /src --root /out --locked --features cli

FROM debian:trixie-slim
# The client trusts the system's CAs, and the base image has none.
RUN apt-get update && apt-get install -y --no-install-recommends ca-certificates && rm -rf /var/lib/apt/lists/*
COPY --from=build /out/bin/ /usr/local/bin/
RUN install -d -o 1000 -g 1000 /data
WORKDIR /data
# The manifests set fsGroup, so that this user can write to the volume at /data.
USER 1000:1000
ENTRYPOINT ["spinney"]
