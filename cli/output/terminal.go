package output

import (
	"bytes"
	"strings"
)

// terminalFilter removes the control sequences with which a cell could act on the operator's machine. Output of exec
// and run is otherwise passed on unchanged, and a terminal can be told to set the clipboard, transfer files, or type
// text of the sender's choice into the shell.
//
// It keeps text and the sequences that draw on the screen. It parses as ECMA-48 and XTerm's "Control Sequences"
// describe, and holds back an incomplete sequence until the next write.
type terminalFilter struct {
	state   filterState
	pending []byte // the incomplete sequence
}

type filterState int

const (
	inText     filterState = iota
	inLeadByte             // after the first byte of a UTF-8 sequence that may encode a C1 control
	inEscape
	inControlSequence // CSI
	inControlString   // OSC, DCS, APC, PM, SOS, or the title of screen and tmux
)

const (
	enquiry      = 0x05 // makes the terminal type its answerback message
	bell         = 0x07
	escape       = 0x1b
	controlLead  = 0xc2 // U+0080 to U+00BF start with this byte
	sequenceMax  = 128  // bytes of an escape or control sequence
	stringStarts = "]P_^Xk"
	// drawingFinals end the control sequences that move the cursor, edit the screen or set a mode, and the queries for
	// the cursor position and device attributes, whose replies the sender cannot choose. Among those missing are "t",
	// which reports the window title, and "i", which prints.
	drawingFinals = "@ABCDEFGHIJKLMPSTXZ`abcdefghlmnrsu"
)

// filter returns the bytes to write for p.
func (f *terminalFilter) filter(p []byte) []byte {
	out := make([]byte, 0, len(p))
	for _, b := range p {
		out = f.step(out, b)
	}
	return out
}

func (f *terminalFilter) step(out []byte, b byte) []byte {
	if b == escape { // also ends any other sequence
		f.state = inEscape
		f.pending = append(f.pending[:0], b)
		return out
	}

	switch f.state {
	case inLeadByte:
		f.state = inText
		if b >= 0xa0 && b <= 0xbf {
			return append(out, controlLead, b)
		}
		if b >= 0x80 && b < 0xa0 { // a C1 control
			return out
		}
	case inControlString:
		// A newline ends the string too, so that a stray start does not hide all further output.
		if b == bell || b == '\n' {
			f.state = inText
		}
		if b != '\n' {
			return out
		}
	case inEscape, inControlSequence:
		if b >= ' ' && b <= '~' && len(f.pending) < sequenceMax {
			return f.continueSequence(out, b)
		}
		f.state = inText
	}

	switch b {
	case controlLead:
		f.state = inLeadByte
	case enquiry:
	default:
		out = append(out, b)
	}

	return out
}

// continueSequence adds a printable byte to an escape or control sequence.
func (f *terminalFilter) continueSequence(out []byte, b byte) []byte {
	f.pending = append(f.pending, b)
	isFirst := len(f.pending) == 2
	switch {
	case isFirst && b == '[':
		f.state = inControlSequence
	case isFirst && strings.IndexByte(stringStarts, b) >= 0:
		f.state = inControlString
	case f.state == inEscape && b >= '0':
		f.state = inText
		if isDrawingEscape(f.pending) {
			out = append(out, f.pending...)
		}
	case f.state == inControlSequence && b >= '@':
		f.state = inText
		isCursorStyle := bytes.HasSuffix(f.pending, []byte(" q"))
		if isCursorStyle || strings.IndexByte(drawingFinals, b) >= 0 {
			out = append(out, f.pending...)
		}
	}

	return out
}

// isDrawingEscape reports whether a complete escape sequence moves the cursor, resets the terminal, or selects a
// keypad mode or a character set. Selecting another encoding is not allowed: it would turn text into C1 controls.
func isDrawingEscape(sequence []byte) bool {
	if len(sequence) == 2 {
		return strings.IndexByte("78=>DEHMc", sequence[1]) >= 0
	}
	return sequence[1] == '(' || sequence[1] == ')'
}
