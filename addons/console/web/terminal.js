// The content of the terminal's frame. It is a document of its own because xterm.js needs inline styles, which the
// console's content security policy forbids. Only the parent page can start a command; no URL does.

import {FitAddon} from './xterm/addon-fit.mjs';
import {Terminal} from './xterm/xterm.mjs';

const inputChunk = 32 * 1024; // bytes; the server limits the size of a message

const terminal = new Terminal({
  fontFamily: 'ui-monospace, "SF Mono", Menlo, Consolas, "DejaVu Sans Mono", monospace',
  fontSize: 13,
  scrollback: 5000,
  theme: {background: '#0b0e16', foreground: '#d5dae6'},
  linkHandler: {activate() {}}, // a workload chooses both the text and the target of a link
});
const fit = new FitAddon();
terminal.loadAddon(fit);
terminal.open(document.body);
new ResizeObserver(() => fit.fit()).observe(document.body);

terminal.write('\x1b[2mNot connected\x1b[0m');

let socket = null;
let followsEscape = false;

// The shell needs Tab, so Tab moves the focus only after Escape, or without a session.
terminal.attachCustomKeyEventHandler(event => {
  if (event.type !== 'keydown' || event.key === 'Shift') return true;
  const leaves = event.key === 'Tab' && (followsEscape || socket?.readyState !== WebSocket.OPEN);
  followsEscape = event.key === 'Escape';
  return !leaves;
});

function send(message) {
  if (socket?.readyState === WebSocket.OPEN) socket.send(message);
}

function sendInput(bytes) {
  for (let i = 0; i < bytes.length; i += inputChunk) send(bytes.subarray(i, i + inputChunk));
}

const size = () => ({rows: terminal.rows, columns: terminal.cols});

terminal.onData(text => sendInput(new TextEncoder().encode(text)));
terminal.onBinary(text => sendInput(Uint8Array.from(text, c => c.charCodeAt(0))));
terminal.onResize(() => send(JSON.stringify(size())));

/** Runs a command in a replica. It returns a function that disconnects, and passes the reason to closed at the end. */
window.connect = (replica, command, closed) => {
  const url = new URL('api/terminal', location.href);
  url.protocol = url.protocol.replace('http', 'ws');
  const own = socket = new WebSocket(url, ['colloid-terminal', `bearer.${localStorage.token}`]);
  let reason = 'the console refused the terminal; too many may be open';
  own.binaryType = 'arraybuffer';
  own.onopen = () => {
    reason = 'disconnected';
    own.send(JSON.stringify({replica, command, ...size()}));
  };
  own.onmessage = ({data}) => terminal.write(new Uint8Array(data), () => own === socket && send('{"shown":true}'));
  own.onclose = event => closed(event.reason || reason);
  terminal.reset();
  fit.fit();
  terminal.focus();
  return () => own.close();
};
