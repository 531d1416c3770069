package instances

import (
	"errors"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/ipc/attach"
)

// framedInput is standard input on which the web console mixes a terminal's input and sizes. Unlike a pseudo-terminal,
// it works on every system.
type framedInput struct {
	frames *attach.Reader
	sizes  *attach.Writer // must be set before the first Read
	unread []byte
}

// errConsoleClosed makes the host kill the command, which the mere end of its input would not.
var errConsoleClosed = errors.New("the console has closed the terminal")

// useFramedInput replaces standard input. Its first frame is the initial size.
func useFramedInput(a *client.App, request *attach.Request) error {
	frames := attach.NewReader(a.Input)
	kind, payload, err := frames.Next()
	if err != nil || kind != attach.KindResize {
		return exit.Errorf(exit.Usage, "--framed: standard input does not begin with a size")
	}

	request.Rows, request.Columns, _ = attach.ParseSize(payload) // without one, the host chooses
	a.Input = &framedInput{frames: frames}
	return nil
}

// Read returns the input, and passes on the sizes that precede it.
func (f *framedInput) Read(p []byte) (int, error) {
	for len(f.unread) == 0 {
		kind, payload, err := f.frames.Next()
		switch {
		case err != nil:
			return 0, errConsoleClosed
		case kind == attach.KindInput:
			f.unread = payload
		case kind == attach.KindResize:
			_ = f.sizes.Write(kind, payload) // the stream's reader reports a failure
		}
	}

	n := copy(p, f.unread)
	f.unread = f.unread[n:]
	return n, nil
}
