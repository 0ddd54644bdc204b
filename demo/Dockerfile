# A member that Redis clients can use, for machines without Node. For example, from the folder of this file:
#
#   docker build --tag cachemesh .
#   docker run --init --publish 127.0.0.1:6379:6379 --env CACHEMESH_REDIS_PASSWORD=at-least-16-characters cachemesh
#
# `compose.yaml` starts three of them.
FROM node:26-slim

WORKDIR /app
RUN npm install --ignore-scripts --no-audit --no-fund cachemesh@0.1 && npm cache clean --force
ENV PATH=/app/node_modules/.bin:$PATH CACHEMESH_NAME=shop
USER node

# For Redis clients, and for other members.
EXPOSE 6379 7700

# A client without the password is refused, and this refusal shows that the member answers.
HEALTHCHECK --interval=5s --timeout=3s --start-period=30s CMD ["node", "--eval", \
  "require('node:net').connect(6379).on('data', reply => process.exit(/PONG|NOAUTH/.test(reply) ? 0 : 1)).write('PING\\r\\n')"]

# No shell stands in between. So the member gets SIGTERM, and gives its values to the others before it exits.
ENTRYPOINT ["cachemesh"]
# Clients are not encrypted (`--insecure`), so publish the port only on this machine, as above.
CMD ["redis", "--bind", "0.0.0.0:6379", "--insecure"]
