/**
 * The recipe for MySQL, exactly as its page shows it, against a real MariaDB.
 *
 * @module-tag long
 */
import { mkdirSync, writeFileSync } from 'node:fs'
import { dirname, resolve } from 'node:path'
import mysql from 'mysql2/promise'
import { afterAll, beforeAll, beforeEach, expect, onTestFinished, test } from 'vitest'
import type { Witness } from '../../../lib/index.ts'
import { until } from '../../e2e/processes.ts'
import { MARIADB, type Server, startMariaDb } from '../../e2e/servers.ts'
import { blockWith } from './page.ts'
import { witnessSuite } from './witness.suite.ts'

/** It is inside the project, so that it finds mysql2. */
const RECIPE = resolve(import.meta.dirname, '../../../.artifacts/witness/mysql.ts')
const SCOPE = { mesh: 'shop', region: '' }

let server: Server
let admin: mysql.Connection
let witness: Witness

beforeAll(async () => {
  if (MARIADB === undefined) return
  server = await startMariaDb()
  admin = await mysql.createConnection(server.url)
  await admin.query(blockWith('varbinary'))
  mkdirSync(dirname(RECIPE), { recursive: true })
  writeFileSync(RECIPE, blockWith('function mysqlWitness'))
  witness = (await import(RECIPE)).mysqlWitness(server.url)
})

beforeEach(({ skip }) => skip(MARIADB === undefined, 'MariaDB is not installed. Write: apt-get install mariadb-server'))

afterAll(async () => {
  await admin?.end()
  await server?.end()
})

witnessSuite('the recipe for MySQL', () => witness)

test('a primary that has become read-only fails a read', async () => {
  const connection = await witness.connect(SCOPE)
  onTestFinished(() => connection.close())
  await admin.query('SET GLOBAL read_only = ON')
  onTestFinished(async () => void (await admin.query('SET GLOBAL read_only = OFF')))
  await expect(connection.read()).rejects.toThrow('read-only')
})

test('a connection can be closed while a call hangs', async () => {
  const connection = await witness.connect(SCOPE)
  await admin.query('LOCK TABLES cachemesh_witness WRITE')
  onTestFinished(async () => void (await admin.query('UNLOCK TABLES')))
  const isWaiting = async () => JSON.stringify((await admin.query('SHOW PROCESSLIST'))[0]).includes('Waiting for table')
  // The port does not say whether such a call ever settles.
  void Promise.allSettled([connection.remove('a')])
  await until('the call waits for the lock', isWaiting)
  await connection.close()
  await expect(connection.read()).rejects.toThrow('closed')
})
