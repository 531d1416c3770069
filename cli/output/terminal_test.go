package output

import (
	"bytes"
	"regexp"
	"testing"
)

func TestTerminalFilter(t *testing.T) {
	const screen = "\x1b[?1049h\x1b[2J\x1b[1;31mré°d\x1b[0m\x1b(B\x1b7\x1b[2 q\x1b[6n\r\n\t\b\a€"
	for name, c := range map[string][2]string{
		"drawing":             {screen, screen},
		"clipboard":           {"a\x1b]52;c;aWQK\ab", "ab"},
		"title and report":    {"a\x1b]2;id\x1b\\\x1b[21tb", "ab"},
		"echoed query":        {"a\x1bP$q;id\x1b\\b", "ab"},
		"file transfer":       {"a\x1b_Gt=f;L2V0Yw==\x1b\\b", "ab"},
		"print":               {"a\x1b[5ib", "ab"},
		"answerback":          {"a\x05b", "ab"},
		"C1 control":          {"a\u009d52;c;x\u009cb", "a52;c;xb"},
		"other encoding":      {"a\x1b%@b", "ab"},
		"control in sequence": {"a\x1b\x00]52;c;x", "a\x00]52;c;x"},
		"unfinished string":   {"a\x1b]junk\nb", "a\nb"},
	} {
		if got := string(new(terminalFilter).filter([]byte(c[0]))); got != c[1] {
			t.Errorf("%s: got %q, want %q", name, got, c[1])
		}
	}
}

// However the text is split into writes, removing one sequence must not create another.
func FuzzTerminalFilter(f *testing.F) {
	for _, text := range []string{"\x1b\x1b[21t]52;c;x\a", "\xc2\x05\x9d", "\xc2\xc2\x9d\x9d", "\x1b[2\x051t", "\x1b[1m\x1b]x\a"} {
		f.Add([]byte(text))
	}

	forbidden := regexp.MustCompile(`\x1b[\]P_^Xk]|\x1b\[[0-9;]*t|[\x05\x{80}-\x{9f}]`)
	f.Fuzz(func(t *testing.T, text []byte) {
		var filter terminalFilter
		var bytewise []byte
		for i := range text {
			bytewise = append(bytewise, filter.filter(text[i:i+1])...)
		}
		if whole := new(terminalFilter).filter(text); !bytes.Equal(whole, bytewise) || forbidden.Match(whole) {
			t.Errorf("%q became %q, and byte by byte %q", text, whole, bytewise)
		}
	})
}
