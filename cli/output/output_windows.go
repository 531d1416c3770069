package output

import (
	"io"
	"os"

	"golang.org/x/sys/windows"
)

// readerLeft reports false: Windows reveals a closed pipe only at the next write.
func (o *Writer) readerLeft() bool { return false }

// Flush does nothing, because Windows does not defer write errors until close.
func (o *Writer) Flush() {}

// enableControlSequences makes a console interpret control sequences, which it otherwise prints.
func enableControlSequences(terminal io.Writer) {
	file, ok := terminal.(*os.File)
	if !ok {
		return
	}
	var mode uint32
	if windows.GetConsoleMode(windows.Handle(file.Fd()), &mode) == nil {
		_ = windows.SetConsoleMode(windows.Handle(file.Fd()), mode|windows.ENABLE_VIRTUAL_TERMINAL_PROCESSING)
	}
}
