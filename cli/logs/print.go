package logs

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/output"
	"colloid.net/ipc/attach"
)

// logPrinter merges the logs of several replicas. While gathering, it buffers lines to sort them by time.
type logPrinter struct {
	app        *client.App
	timestamps bool
	single     bool // only one replica was selected, so lines have no prefix
	noPrefix   bool
	terminal   bool
	colour     bool
	gathering  bool
	started    bool // the initial gathering is over
	waiting    []printedLine
	size       int
	colours    map[client.Instance]int
	open       *source // source of the unterminated line, in single mode
}

type printedLine struct {
	source *source
	time   int64
	text   []byte
}

func newLogPrinter(a *client.App, timestamps bool) logPrinter {
	terminal := output.IsTerminal(a.Output)
	return logPrinter{
		app: a, timestamps: timestamps, terminal: terminal, colours: map[client.Instance]int{},
		colour: a.UsesANSI(a.Output) && a.Variable("NO_COLOR") == "" && a.Variable("TERM") != "dumb",
	}
}

// line handles a line or a fragment. Fragments are joined, except that those of a single replica are printed at once.
func (p *logPrinter) line(s *source, line attach.Line) {
	// A power cut leaves zeros in place of the last output, and grep would take the whole log for a binary file.
	line.Text = bytes.ReplaceAll(line.Text, []byte{0}, nil)

	if p.single && !p.gathering {
		p.print(printedLine{s, line.UnixMilliseconds, line.Text}, !line.Partial)
		return
	}

	s.held = append(s.held, line.Text...)
	if line.Partial && len(s.held) < logsHeld {
		return
	}

	p.add(printedLine{s, line.UnixMilliseconds, s.held})
	s.held = nil
}

// finish prints the unterminated last line of a closed log.
func (p *logPrinter) finish(s *source) {
	if len(s.held) > 0 {
		p.add(printedLine{s, s.last, s.held})
		s.held = nil
	}
	if p.open == s {
		p.endLine()
	}
}

// endLine terminates a partially printed line.
func (p *logPrinter) endLine() {
	if p.open != nil {
		fmt.Fprintln(p.app.Output)
		p.open = nil
	}
}

func (p *logPrinter) add(line printedLine) {
	if !p.gathering {
		p.print(line, wholeLine)
		return
	}
	p.waiting = append(p.waiting, line)
	p.size += len(line.text)
	if p.size > logsGatherMax {
		p.flush()
	}
}

// flush prints the buffered lines and stops gathering.
func (p *logPrinter) flush() {
	p.endLine()
	p.gathering, p.started, p.size = false, true, 0
	slices.SortStableFunc(p.waiting, func(a, b printedLine) int { return int(a.time - b.time) })
	for _, line := range p.waiting {
		p.print(line, wholeLine)
	}
	p.waiting = nil
}

// wholeLine is a value for the whole argument of print.
const wholeLine = true

func (p *logPrinter) print(line printedLine, whole bool) {
	var out bytes.Buffer
	if p.open != line.source {
		p.endLine()
		p.front(&out, line)
	}

	if p.terminal {
		out.Write(harmless(line.text))
	} else {
		out.Write(line.text)
	}

	p.open = line.source
	if whole {
		p.open = nil
		out.WriteByte('\n')
	}

	_, _ = p.app.Output.Write(out.Bytes()) // output records the error
}

func (p *logPrinter) front(out *bytes.Buffer, line printedLine) {
	if !p.single && !p.noPrefix {
		s := line.source
		name := fmt.Sprintf("%s %s | ", strings.TrimSuffix(s.replica.Name(), "@"+s.host), s.host)
		if p.colour {
			id := s.replica.Instance()
			if _, known := p.colours[id]; !known {
				p.colours[id] = len(p.colours)
			}
			fmt.Fprintf(out, "\x1b[%dm%s\x1b[0m", 31+p.colours[id]%6, name)
		} else {
			out.WriteString(name)
		}
	}

	if p.timestamps {
		at := "-"
		if line.time > 0 {
			at = time.UnixMilli(line.time).UTC().Format("2006-01-02T15:04:05.000Z")
		}
		out.WriteString(at + " ")
	}
}

// harmless neutralizes terminal control sequences in line, except for colours.
func harmless(line []byte) []byte {
	line = bytes.TrimSuffix(line, []byte("\r"))
	if !bytes.ContainsFunc(line, func(r rune) bool { return r < ' ' || r >= 0x7f }) {
		return line
	}

	var out strings.Builder
	coloured := false
	for rest := string(line); rest != ""; {
		if n := colourSequence(rest); n > 0 {
			out.WriteString(rest[:n])
			rest, coloured = rest[n:], true
			continue
		}

		n := strings.IndexByte(rest[1:], 0x1b) + 1
		if n == 0 {
			n = len(rest)
		}

		for i, part := range strings.Split(rest[:n], "\t") {
			if i > 0 {
				out.WriteByte('\t')
			}
			out.WriteString(output.Printable(part))
		}

		rest = rest[n:]
	}

	if coloured {
		out.WriteString("\x1b[0m")
	}

	return []byte(out.String())
}

// colourSequence returns the length of the SGR sequence (ESC [ ... m) at the start of text, or 0.
func colourSequence(text string) int {
	if !strings.HasPrefix(text, "\x1b[") {
		return 0
	}

	for i := 2; i < len(text) && i < 32; i++ {
		switch c := text[i]; {
		case c == 'm':
			return i + 1
		case c != ';' && (c < '0' || c > '9'):
			return 0
		}
	}

	return 0
}
