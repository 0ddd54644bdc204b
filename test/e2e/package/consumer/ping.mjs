// An application that knows only REDIS_URL. It prints the replies to AUTH and PING.
import { connect } from 'node:net'

const { hostname, port, password } = new URL(process.env.REDIS_URL)
connect(port, hostname).end(`AUTH ${password}\r\nPING\r\n`).pipe(process.stdout)
