package console

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"os/exec"
	"strings"
	"time"

	"colloid.net/ipc/attach"
	"github.com/coder/websocket"
)

// A terminal is a WebSocket to the pipes of `colloid exec --framed`, so it needs the same signed grant, and
// the host audits it in the same way. Binary messages carry input and output. The browser's text messages are
// terminalControl documents, of which the first starts the command.
const (
	terminalProtocol = "colloid-terminal"
	// tokenProtocol precedes the session token in a second subprotocol, because a browser's WebSocket cannot set headers.
	tokenProtocol = "bearer."

	terminalMessageMax = 64 << 10 // bytes from the browser
	terminalInputQueue = 256      // messages
	// terminalWindow is the number of output messages that the browser may have left to display. A WebSocket has no flow
	// control, so a flood would otherwise delay Ctrl-C and exhaust the tab's memory.
	terminalWindow = 32
	// terminalPingInterval is both the time between pings and the time that the browser has to answer.
	terminalPingInterval = 30 * time.Second
)

// terminalControl is a text message from the browser.
type terminalControl struct {
	Replica string   `json:"replica"` // first message: WORKLOAD/INDEX
	Command []string `json:"command"` // first message
	Rows    uint16   `json:"rows"`    // the new size, if not 0
	Columns uint16   `json:"columns"`
	Shown   bool     `json:"shown"` // one more output message has been displayed
}

func parseTerminalControl(message []byte) (c terminalControl, err error) {
	err = json.Unmarshal(message, &c)
	return c, err
}

// arguments returns the command line that the first message asks for. Its text appears only after "--".
func (c terminalControl) arguments() []string {
	return append([]string{"exec", "--interactive", "--tty", "--framed", "--", c.Replica, "--"}, c.Command...)
}

func (c terminalControl) size() []byte { return attach.AppendSize(nil, c.Rows, c.Columns) }

// terminal serves one session. The reason in the closing message is for the operator.
func (s *server) terminal(w http.ResponseWriter, r *http.Request) {
	socket, err := websocket.Accept(w, r, &websocket.AcceptOptions{Subprotocols: []string{terminalProtocol}})
	if err != nil {
		return // Accept has answered
	}
	defer func() { _ = socket.CloseNow() }()

	socket.SetReadLimit(terminalMessageMax)
	ctx, cancel := context.WithCancel(r.Context())
	defer cancel()

	go func() {
		keepAlive(ctx, socket)
		cancel()
	}()

	_, message, err := socket.Read(ctx)
	if err != nil {
		return
	}

	start, err := parseTerminalControl(message)
	if err != nil {
		_ = socket.Close(websocket.StatusUnsupportedData, "malformed request")
		return
	}

	commandLine := strings.Join(start.arguments(), " ")
	slog.Info("terminal opened", "command", commandLine, "client", r.RemoteAddr)
	result := s.runTerminal(ctx, socket, start)
	slog.Info("terminal closed", "command", commandLine, "client", r.RemoteAddr, "result", result)
	_ = socket.Close(websocket.StatusNormalClosure, result)
}

// keepAlive returns when ctx is done or the browser no longer answers.
func keepAlive(ctx context.Context, socket *websocket.Conn) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(terminalPingInterval):
		}

		attempt, cancel := context.WithTimeout(ctx, terminalPingInterval)
		err := socket.Ping(attempt)
		cancel()
		if err != nil {
			return
		}
	}
}

// runTerminal runs the command until it exits or the browser disconnects, and describes how it ended.
func (s *server) runTerminal(ctx context.Context, socket *websocket.Conn, start terminalControl) string {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	command := s.command(ctx, start.arguments()...)
	messages := &tailBuffer{size: terminalMessageMax}
	command.Stderr, command.WaitDelay = messages, time.Second

	t := &terminalSession{socket: socket, unshown: make(chan struct{}, terminalWindow)}
	if err := t.start(command); err != nil {
		_ = socket.Write(ctx, websocket.MessageBinary, []byte(err.Error()))
		return "not started"
	}

	_ = t.input.Write(attach.KindResize, start.size()) // fails only after the command has exited
	go func() {
		t.forwardInput(ctx)
		cancel()
	}()
	if err := t.forwardOutput(ctx); err != nil {
		cancel()
	}

	_ = command.Wait() // the state gives the result
	if text := messages.String(); text != "" {
		_ = socket.Write(ctx, websocket.MessageBinary, []byte(strings.ReplaceAll(text, "\n", "\r\n")))
	}
	if !command.ProcessState.Exited() {
		return "disconnected"
	}

	return fmt.Sprint("exit status ", command.ProcessState.ExitCode())
}

// terminalSession joins a WebSocket and the pipes of a command.
type terminalSession struct {
	socket  *websocket.Conn
	input   *attach.Writer
	output  io.Reader
	unshown chan struct{} // one element for each output message that the browser has not confirmed
}

// start starts a command. If it is killed, or its input closes, the host kills the remote command.
func (t *terminalSession) start(command *exec.Cmd) error {
	input, err := command.StdinPipe()
	if err != nil {
		return err
	}

	t.input = attach.NewWriter(input)
	t.output, err = command.StdoutPipe()
	if err != nil {
		return err
	}
	return command.Start()
}

// forwardOutput returns nil once the command has exited and all its output is sent.
func (t *terminalSession) forwardOutput(ctx context.Context) error {
	buffer := make([]byte, 16<<10)
	for {
		n, err := t.output.Read(buffer)
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}

		select {
		case t.unshown <- struct{}{}:
		case <-ctx.Done():
			return ctx.Err()
		}

		if err := t.socket.Write(ctx, websocket.MessageBinary, buffer[:n]); err != nil {
			return err
		}
	}
}

// forwardInput handles the browser's messages until the socket closes.
func (t *terminalSession) forwardInput(ctx context.Context) {
	// A command that echoes a long paste stops reading until its output is confirmed, so input must not hold up the rest.
	input := make(chan terminalFrame, terminalInputQueue)
	defer close(input)

	go func() {
		for frame := range input {
			_ = t.input.Write(frame.kind, frame.payload) // fails only after the command has exited
		}
	}()

	for {
		// A cancelled Read would close the socket without a reason. The caller closes it.
		kind, message, err := t.socket.Read(context.WithoutCancel(ctx))
		if err != nil {
			return
		}

		frame := terminalFrame{attach.KindInput, message}
		if kind == websocket.MessageText {
			frame = terminalFrame{attach.KindResize, t.control(message)}
		}
		if len(frame.payload) == 0 {
			continue
		}

		select {
		case input <- frame:
		case <-ctx.Done():
			return
		}
	}
}

// terminalFrame is input, or a new size, for the command.
type terminalFrame struct {
	kind    attach.Kind
	payload []byte
}

// control handles a text message, and returns the encoded size if it has one.
func (t *terminalSession) control(message []byte) []byte {
	c, err := parseTerminalControl(message)
	if err != nil {
		return nil
	}
	if c.Shown && len(t.unshown) > 0 {
		<-t.unshown
	}

	if c.Rows == 0 || c.Columns == 0 {
		return nil
	}
	return c.size()
}
