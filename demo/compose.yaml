# Three members that Redis clients can use, and the dashboard of their mesh. In the folder of this file:
#
#   echo "CACHEMESH_SECRET=$(openssl rand -base64 32)" > .env
#   echo "CACHEMESH_REDIS_PASSWORD=$(openssl rand -hex 16)" >> .env
#   docker compose up --build --wait
#   docker compose exec dashboard cachemesh token   # prints the address of the dashboard
#
# Redis clients reach the three members at the ports 6379, 6380 and 6381 of this machine.
#
# `test/e2e/examples/compose.test.ts` runs the same commands as processes of one machine. The image itself is not tested yet.

x-member: &member
  build: .
  init: true # otherwise Node is process 1, and ignores a SIGTERM during its start
  command:
    - redis
    - --listen=0.0.0.0:7700
    - --seeds=cache-1:7700,cache-2:7700,cache-3:7700
    - --bind=0.0.0.0:6379
    - --insecure # Redis clients are not encrypted. The members need the secret all the same.
  environment: &environment
    NODE_OPTIONS: --max-semi-space-size=16 # saves about 80 MB in each process
    CACHEMESH_NAME: shop
    CACHEMESH_SECRET: ${CACHEMESH_SECRET:?see the first lines of compose.yaml}
    CACHEMESH_REDIS_PASSWORD: ${CACHEMESH_REDIS_PASSWORD:?see the first lines of compose.yaml}
  stop_grace_period: 15s # longer than a member needs to give its values to the others

services:
  cache-1: { <<: *member, hostname: cache-1, ports: ['127.0.0.1:6379:6379'] }
  cache-2: { <<: *member, hostname: cache-2, ports: ['127.0.0.1:6380:6379'] }
  cache-3: { <<: *member, hostname: cache-3, ports: ['127.0.0.1:6381:6379'] }

  dashboard:
    build: .
    init: true
    hostname: dashboard
    environment: *environment
    ports: ['127.0.0.1:3000:3000']
    depends_on:
      cache-1: { condition: service_healthy }
    healthcheck: { disable: true } # it has no port for Redis clients
    entrypoint: [node, --input-type=module, --eval]
    command:
      - |
        import { createServer } from 'node:http'
        import { createMesh, seeds } from 'cachemesh'
        import { dashboard } from 'cachemesh/dashboard'

        const mesh = await createMesh({
          name: process.env.CACHEMESH_NAME,
          secret: process.env.CACHEMESH_SECRET,
          listen: false,
          discovery: [seeds('cache-1:7700,cache-2:7700,cache-3:7700')]
        })
        createServer(dashboard(mesh)).listen(3000)
