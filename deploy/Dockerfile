# The QuorumQ image. The first stage builds the server, and the second runs it as a non-root user.
#
#   docker build -t quorumq:local -f deploy/Dockerfile .
#
# The process writes only below /data, so the root file system can be read-only.
FROM node:26-bookworm-slim AS build
WORKDIR /app
COPY package.json package-lock.json .npmrc ./
# Native packages ship their binaries, so install scripts are not needed.
RUN npm ci --ignore-scripts
COPY tsconfig.json ./
COPY deploy/build deploy/build
COPY src src
COPY proto proto
COPY LICENSE README.md ./
# The image gets the package quorumq-server, with its dependencies in the versions of the lock file.
RUN npm run build && node deploy/build/packages.mjs --unpacked /packages \
  && npm prune --omit=dev --ignore-scripts

FROM node:26-bookworm-slim
LABEL org.opencontainers.image.title="QuorumQ" \
      org.opencontainers.image.licenses="Apache-2.0"
WORKDIR /app
COPY --from=build /packages/quorumq-server ./
COPY --from=build /app/node_modules node_modules
# The SDK, for scripts that run in the container.
COPY --from=build /packages/quorumq node_modules/quorumq
# The link makes "docker exec <container> quorumq status" work.
RUN mkdir -m 700 /data && chown 10001:10001 /data && ln -s /app/dist/main.cjs /usr/local/bin/quorumq
USER 10001:10001
# Listen on all of the container's interfaces, with IPv6 and IPv4. "-p" controls what is reachable
# from outside.
ENV NODE_ENV=production \
    HOST=:: \
    PRODUCER_STREAM_ADDR=:9092 \
    QUORUMQ_STORAGE_PATH=/data/quorumq
# With an arena for each thread, glibc keeps about 50 MB more of freed memory.
ENV MALLOC_ARENA_MAX=2
VOLUME /data
EXPOSE 8080 9092 9091
STOPSIGNAL SIGTERM
# Uses bash, because starting Node.js for each check would cost more CPU than an idle node. The
# probe also responds in plaintext when TLS is enabled.
HEALTHCHECK --interval=10s --timeout=5s --start-period=60s --retries=3 \
  CMD ["bash", "-c", "exec 3<>/dev/tcp/127.0.0.1/${QUORUMQ_HTTP_PORT:-${PORT:-8080}} && printf 'GET /readyz HTTP/1.1\\r\\nHost: localhost\\r\\nConnection: close\\r\\n\\r\\n' >&3 && read -r _ code _ <&3 && [ \"$code\" = 200 ]"]
ENTRYPOINT ["node", "--enable-source-maps", "--max-semi-space-size=64", "--v8-pool-size=0", "dist/main.cjs"]
CMD ["serve"]
