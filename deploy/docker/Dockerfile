# From the top of the repository: docker build -f deploy/docker/Dockerfile -t anchorhold .
FROM rust:1.95-slim-bookworm AS build
# BOLT orders the binary's code by a profile, on x86-64 only.
RUN if [ "$(uname -m)" = x86_64 ]; then apt-get update \
    && apt-get install -y --no-install-recommends bolt-19 \
    && rm -rf /var/lib/apt/lists/*; fi
WORKDIR /source
# Only what the compile reads, because a change of any copied file begins it again.
# Not .cargo, whose flags are for development.
COPY Cargo.toml Cargo.lock LICENSE ./
COPY chaos chaos/
COPY cluster cluster/
COPY console/dist console/dist/
COPY crates crates/
COPY examples/notes/dist examples/notes/dist/
COPY proto proto/
# Cargo reads the manifest of every member of the workspace.
COPY tests/Cargo.toml tests/
COPY xtask xtask/
RUN cargo run --locked --package xtask -- optimize
RUN cargo run --locked --package xtask -- notices > THIRD-PARTY-NOTICES
# The release workflow packs from this stage.
COPY CHANGELOG.md ./
COPY deploy/package deploy/package/

FROM debian:bookworm-slim
# anchorhold-node needs curl and jq; S3 and OpenID Connect need the public CAs.
RUN apt-get update \
    && apt-get install -y --no-install-recommends ca-certificates curl jq \
    && rm -rf /var/lib/apt/lists/*
# A new volume takes the owner of the directory that it is mounted on.
RUN groupadd --gid 6480 anchorhold \
    && useradd --uid 6480 --gid 6480 --no-create-home --home-dir /var/lib/anchorhold anchorhold \
    && install -d -o 6480 -g 6480 /var/lib/anchorhold /etc/anchorhold
COPY --from=build /source/target/optimized/anchorhold /usr/local/bin/anchorhold
COPY --from=build /source/LICENSE /source/THIRD-PARTY-NOTICES /usr/share/doc/anchorhold/
COPY deploy/docker/anchorhold-node /usr/local/bin/anchorhold-node
USER 6480:6480
WORKDIR /var/lib/anchorhold
EXPOSE 6480 6481 6482
ENTRYPOINT ["anchorhold"]
CMD ["--help"]
