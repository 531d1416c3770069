package output

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"golang.org/x/term"
)

// WithoutPath returns the cause of a file error without its path.
func WithoutPath(err error) string {
	if of, ok := errors.AsType[*fs.PathError](err); ok {
		err = of.Err
	}
	return err.Error()
}

// IsTerminal reports whether the stream is a terminal.
func IsTerminal(w io.Writer) bool {
	if o, ok := w.(*Writer); ok {
		w = o.To
	}
	file, ok := w.(*os.File)
	return ok && term.IsTerminal(int(file.Fd()))
}

// table prints rows in aligned columns, two spaces apart. If the terminal is too narrow, it omits optional columns
// and then wraps the widest ones.
type table struct {
	to    io.Writer
	rows  [][]string
	notes map[int][]string // by row
	omit  []string
}

// columnWidthMin keeps IDs and digests in one piece.
const columnWidthMin = 16

// NewTable returns a table with the given column headings.
func NewTable(w io.Writer, headings ...string) *table {
	return &table{to: w, rows: [][]string{headings}, notes: map[int][]string{}}
}

// Optional names the columns that may be omitted, least important first.
func (t *table) Optional(headings ...string) *table {
	t.omit = headings
	return t
}

func (t *table) Row(cells ...string) {
	row := make([]string, len(t.rows[0]))
	for i, cell := range cells {
		row[i] = Printable(cell)
	}
	t.rows = append(t.rows, row)
}

// Note adds indented text below the latest row, unless text is empty.
func (t *table) Note(text string) {
	if last := len(t.rows) - 1; text != "" {
		t.notes[last] = append(t.notes[last], text)
	}
}

// layout returns the width of each column, or 0 for an omitted one.
func (t *table) layout() []int {
	widths := make([]int, len(t.rows[0]))
	excess := -2 - WidthOf(t.to)
	for i := range widths {
		for _, row := range t.rows {
			widths[i] = max(widths[i], utf8.RuneCountInString(row[i]))
		}
		excess += widths[i] + 2
	}

	for _, heading := range t.omit {
		if i := slices.Index(t.rows[0], heading); excess > 0 {
			excess, widths[i] = excess-widths[i]-2, 0
		}
	}

	for ; excess > 0 && slices.Max(widths) > columnWidthMin; excess-- {
		widths[slices.Index(widths, slices.Max(widths))]--
	}

	return widths
}

func (t *table) Flush() error {
	widths := t.layout()
	for r, row := range t.rows {
		for more := true; more; {
			var line, part string
			more = false
			for i, width := range widths {
				if width > 0 {
					part, row[i] = cutLine(row[i], width)
					line, more = line+fmt.Sprintf("%-*s", width+2, part), more || row[i] != ""
				}
			}

			if _, err := fmt.Fprintln(t.to, strings.TrimRight(line, " ")); err != nil {
				return err
			}
		}

		for _, note := range t.notes[r] {
			PrintWrapped(t.to, "  ", note)
		}
	}

	return nil
}

// WidthOf returns the line width for w: $COLUMNS, or else the terminal's. Files and pipes have no practical limit.
func WidthOf(w io.Writer) int {
	if o, ok := w.(*Writer); ok {
		w = o.To
		if o.Columns > 0 {
			return o.Columns
		}
	}

	if file, ok := w.(*os.File); ok {
		if width, _, err := term.GetSize(int(file.Fd())); err == nil && width > 0 {
			return width
		}
	}

	return 1 << 16
}

// cutLine splits text after at most width characters, at a space if possible.
func cutLine(text string, width int) (line, rest string) {
	runes := []rune(text)
	if len(runes) <= width {
		return text, ""
	}
	if space := strings.LastIndexByte(string(runes[:width+1]), ' '); space > 0 {
		return text[:space], strings.TrimLeft(text[space:], " ")
	}
	return string(runes[:width]), string(runes[width:])
}

// PrintWrapped prints prefix and untrusted text. Continuation lines are indented to the width of prefix.
func PrintWrapped(w io.Writer, prefix, text string) {
	for text = Printable(text); text != ""; prefix = strings.Repeat(" ", len(prefix)) {
		var line string
		line, text = cutLine(text, max(WidthOf(w)-len(prefix), columnWidthMin))
		fmt.Fprintln(w, prefix+line)
	}
}

// Printable replaces control characters, including newlines, so that untrusted text cannot move the cursor or forge
// output. Use SafeSprintf for multi-line text.
func Printable(text string) string {
	return strings.Map(func(r rune) rune {
		control := r < ' ' || (0x7f <= r && r < 0xa0)
		separator := r == 0x2028 || r == 0x2029 // of lines and paragraphs
		bidiOverride := 0x202a <= r && r <= 0x202e
		bidiIsolate := 0x2066 <= r && r <= 0x2069

		reorders := bidiOverride || bidiIsolate
		if control || separator || reorders {
			return '?'
		}

		return r
	}, joinDetails(text))
}

// SafeSprintf is like fmt.Sprintf but replaces control characters. It keeps newlines only if format contains one.
func SafeSprintf(format string, arguments ...any) string {
	text := fmt.Sprintf(format, arguments...)
	if !strings.Contains(format, "\n") {
		return Printable(text)
	}
	if strings.Count(format, "\n") == strings.Count(format, Detail) {
		return Message(text)
	}

	lines := strings.Split(text, "\n")
	for i, line := range lines {
		lines[i] = Printable(line)
	}

	return strings.Join(lines, "\n")
}

// OrDash returns text, or "-" if it is empty.
func OrDash(text string) string {
	if text == "" {
		return "-"
	}
	return text
}

// ShortID abbreviates a cell ID. Commands accept any unique prefix.
func ShortID(id string) string { return id[:min(8, len(id))] }

// Duration shows seconds in the two largest units: "3h12m", "45s".
func Duration(seconds int64) string {
	d := time.Duration(seconds) * time.Second
	switch {
	case d >= 24*time.Hour:
		return fmt.Sprintf("%dd%dh", d/(24*time.Hour), d%(24*time.Hour)/time.Hour)
	case d >= time.Hour:
		return fmt.Sprintf("%dh%dm", d/time.Hour, d%time.Hour/time.Minute)
	case d >= time.Minute:
		return fmt.Sprintf("%dm%ds", d/time.Minute, d%time.Minute/time.Second)
	}

	return fmt.Sprintf("%ds", d/time.Second)
}

// Counted formats n and a noun, adding "s" unless n is 1.
func Counted(n int, what string) string {
	if n == 1 {
		return "1 " + what
	}
	return strconv.Itoa(n) + " " + what + "s"
}

// Size formats a number of bytes.
func Size(bytes uint64) string {
	if bytes < 1024 {
		return strconv.FormatUint(bytes, 10) + "B"
	}
	size, unit := float64(bytes)/1024, 0
	for ; size >= 1024; size /= 1024 {
		unit++
	}
	return fmt.Sprintf("%.1f%ciB", size, "KMGTPE"[unit])
}
