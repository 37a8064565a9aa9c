// A chat for the page's tests and pictures. `POST /METHOD/KEY` calls a method, with a JSON array of its arguments.
// `POST /open/KEY` opens a block instead, and a WebSocket at `/board/KEY` draws on a live board.
// One at `/note/KEY` edits a document, and one at `/lounge/KEY` enters a room that stores nothing.
// While the file `expired` is in the folder FLAGS, its model, its mail server, its blocks and the saves of boards fail.
import { existsSync } from 'node:fs';
import { createServer } from 'node:http';
import { json } from 'node:stream/consumers';
import { setTimeout as sleep } from 'node:timers/promises';
import { join, Kind, Rejected, ShardMiddleware } from '../../../clients/typescript/dist/index.js';
import { WebSocketServer } from '../../../clients/typescript/node_modules/ws/wrapper.mjs';

const DAY_MS = 86400e3;

function connect() {
  if (existsSync(`${process.env.FLAGS}/expired`)) throw new TypeError('fetch failed', { cause: new Error('certificate has expired') });
}

const users = new Kind('user', { initial: () => ({ points: 0 }), onAlarm: connect });
const award = users.method('award', (user) => ++user.state.points);
const mail = users.method('mail', (user, text) => {
  connect();
  user.state.mailed = text;
});

const welcome = users.method('welcome', (user, room) => {
  if (!user.state.points) throw new Rejected('the user has said nothing yet');
  user.state.welcomed = room;
});

const files = new Kind('file', { initial: () => new Uint8Array(), codec: { encode: (it) => it, decode: (it) => it } });

const rooms = new Kind('room', { initial: () => ({ topic: 'Release planning', open: true, lines: 0 }) });
const tidy = rooms.method('tidy', (room) => room.delete());
const answered = rooms.method('answered', (room, answer) => {
  room.state.answer = answer;
});
const think = rooms.task('think', { tries: 2, then: answered }, async (_, prompt) => {
  connect();
  return `an answer to: ${prompt}`;
});
const transcribe = rooms.task('transcribe', { limit: 2 }, (task) => sleep(DAY_MS, null, { signal: task.signal }));
const stream = rooms.task('stream', { output: true, then: answered }, async (task) => {
  await task.emit('word');
  return 'streamed';
});
const apologise = rooms.method('apologise', (room) => {
  room.state.answer = 'sorry';
});
const summarise = rooms.task('summarise', { tries: 2, output: true, onFailure: apologise }, async (task, words) => {
  for (let number = 1; number <= words; number++) await task.emit(`<b>${number} `);
  connect();
});

// Each attempt waits for the file `attempt-N` in FLAGS.
const insist = rooms.task('insist', { tries: 20 }, async (task) => {
  while (!existsSync(`${process.env.FLAGS}/attempt-${task.attempt}`)) await sleep(50, null, { signal: task.signal });
  connect();
});

const boards = new Kind('board', { initial: () => ({ strokes: 0 }) });
const drawing = boards.live({
  load: (board) => ({ ...board.state }),
  save(board, model) {
    connect();
    board.state.strokes = model.strokes;
  },
  message(model, { live }) {
    live.changed();
    live.broadcast(String(++model.strokes));
  },
});

const notes = new Kind('note', { initial: () => ({}) });
const editing = notes.live({
  updates: { create: () => [], apply: (parts, update) => parts.push(update), snapshot: (parts) => Buffer.concat(parts) },
  message(parts, { live }, update) {
    parts.push(update);
    live.store(update);
    live.broadcast('stored');
  },
});

const lounges = new Kind('lounge', { initial: () => ({}) });
const LIVE = { board: drawing, note: editing, lounge: lounges.live({ load: () => ({}), message() {} }) };

const methods = {
  open: {
    call: (key, status) => rooms.open(key, () => {
      if (status) throw Object.assign(new Error('no such line'), { status });
      connect();
    }),
  },
  sumUp: rooms.method('sumUp', (room, words) => summarise.start(room, words)),
  fail: rooms.method('fail', (_, text) => {
    throw new RangeError(text);
  }),
  enter: rooms.method('enter', (_, password) => {
    if (password !== 'secret') throw new Rejected('the password is wrong');
  }),
  say: rooms.method('say', (room, user, text) => {
    if (!text) throw new Error('the line is empty');
    room.log('chat').append({ user, text });
    room.map('members').put(user, { lastLine: ++room.state.lines });
    room.send(award, user);
    room.schedule({ afterMs: 30 * DAY_MS, name: 'expiry' }, tidy, room.key);
  }),
  ask: rooms.method('ask', (room, prompt, name = 'answer') => think.with({ name }).start(room, prompt)),
  record: rooms.method('record', (room, afterMs) => transcribe.with({ afterMs }).start(room)),
  persist: rooms.method('persist', (room) => insist.start(room)),
  plan: rooms.method('plan', (room, name) => room.schedule({ afterMs: DAY_MS, name }, tidy, room.key)),
  listen: rooms.method('listen', (room) => stream.start(room)),
  invite: rooms.method('invite', (room, user) => room.send(mail, user, `Join ${room.key}`)),
  greet: rooms.method('greet', (room, user) => room.send(welcome, user, room.key)),
  fill: rooms.method('fill', (room, bytes) => {
    room.state = 'the end'.padStart(bytes - 2, 'word ');
  }),
  remind: users.method('remind', (user) => {
    user.alarm = user.now();
  }),
  write: files.method('write', (file, hex) => {
    file.state = Uint8Array.from(Buffer.from(hex, 'hex'));
    file.log('versions').append(file.state);
  }),
};

const shards = await join({ kinds: [rooms, users, files, boards, notes, lounges] });
const server = createServer(async (request, response) => {
  const [, method, key] = request.url.split('/');
  try {
    await methods[method].call(decodeURIComponent(key), ...(await json(request)));
    response.end('null');
  } catch (error) {
    response.writeHead(500).end(String(error));
  }
});
new ShardMiddleware(shards).attach(server);
new WebSocketServer({ server }).on('connection', (socket, { url }) => {
  const [, kind, key] = url.split('/');
  LIVE[kind].accept(key, socket);
});
await shards.runUntilSignal(server.listen(Number(process.env.PORT), process.env.HOST));
