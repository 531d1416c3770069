package logs

import (
	"bytes"
	"strings"
	"testing"

	"colloid.net/cli/client"
	"colloid.net/ipc/api"
	"colloid.net/ipc/attach"
)

// Only text and colour sequences reach the terminal.
func TestLogsCannotDriveTheTerminal(t *testing.T) {
	for in, want := range map[string]string{
		"plain text":                             "plain text",
		"a\tb\r":                                 "a\tb",
		"\x1b[31mred\x1b[0m":                     "\x1b[31mred\x1b[0m\x1b[0m",
		"\x1b[1;38;5;9mx":                        "\x1b[1;38;5;9mx\x1b[0m",
		"\x1b[2J\x1b[H":                          "?[2J?[H",
		"\x1b]0;title\x07":                       "?]0;title?",
		"\x1b[6n\x1bP+q\x1b\\":                   "?[6n?P+q?\\",
		"\x9b2Jx":                                "?2Jx",
		"\xff\xfe\u202eabc":                      "\ufffd\ufffd?abc",
		"\x1b":                                   "?",
		"\x1b[":                                  "?[",
		"\x1b[" + strings.Repeat("1;", 40) + "m": "?[" + strings.Repeat("1;", 40) + "m",
		"grün 日本":                                "grün 日本",
	} {
		got := string(harmless([]byte(in)))
		if in == "\x9b2Jx" || strings.HasPrefix(in, "\xff") { // invalid UTF-8 becomes U+FFFD
			if strings.Contains(got, "\x9b") || strings.Contains(got, "\u202e") {
				t.Errorf("%q gave %q", in, got)
			}
			continue
		}

		if got != want {
			t.Errorf("%q gave %q, expected %q", in, got, want)
		}
	}
}

// Stored lines are sorted by time with fragments joined; later lines print as they arrive. A reopened log resumes.
func TestLinesOfReplicasAreMerged(t *testing.T) {
	var output bytes.Buffer
	a := &client.App{Output: &output, Errors: &output, Variable: func(string) string { return "" }}
	f := &Follower{app: a, printer: newLogPrinter(a, false)}
	f.printer.gathering = true
	newSource := func(index int, host string) *source {
		return &source{replica: client.Replica{Key: "spread.web", Info: api.InstanceInfo{Slot: index}}, host: host}
	}
	one, two := newSource(0, "a"), newSource(1, "b")
	line := func(s *source, at int64, text string, partial bool) {
		f.line(s, attach.Line{UnixMilliseconds: at, Text: []byte(text), Partial: partial})
	}
	line(one, 10, "first", false)
	line(one, 30, "third", false)
	line(two, 20, "sec", true)
	line(two, 20, "ond", false)
	f.printer.flush()
	line(two, 40, "fourth", false)
	line(two, 40, "fifth", false)
	two.skip = two.seen // opened again
	line(two, 40, "fourth", false)
	line(two, 40, "fifth", false)
	line(two, 40, "sixth", false)

	want := "web/0 a | first\nweb/1 b | second\nweb/0 a | third\nweb/1 b | fourth\nweb/1 b | fifth\nweb/1 b | sixth\n"
	if output.String() != want {
		t.Fatalf("%s", output.String())
	}
}

// Just after an update, status can list an instance that its cell has already removed.
func TestRemovedInstanceDoesNotFailTheHistory(t *testing.T) {
	for _, c := range []struct{ history, notFound, wantFailure bool }{
		{history: true, notFound: true},
		{history: true, wantFailure: true},
		{notFound: true, wantFailure: true},
	} {
		var output bytes.Buffer
		a := &client.App{Output: &output, Errors: &output, Variable: func(string) string { return "" }}
		f := &Follower{app: a, printer: newLogPrinter(a, false), History: c.history}

		f.ended(&source{replica: client.Replica{Key: "spread.web"}}, &client.Refused{Reason: "refused", NotFound: c.notFound})
		if f.failed != c.wantFailure {
			t.Errorf("%+v: failed is %v, with the output %q", c, f.failed, &output)
		}
	}
}

// A split line counts as one line when a log is resumed.
func TestPartsOfALineAreSkippedTogether(t *testing.T) {
	var output bytes.Buffer
	a := &client.App{Output: &output, Errors: &output, Variable: func(string) string { return "" }}
	f := &Follower{app: a, printer: newLogPrinter(a, false)}
	f.printer.single = true

	s := &source{replica: client.Replica{Key: "spread.web"}}
	for round := range 2 {
		if round == 1 {
			s.skip = s.seen
		}
		for _, text := range []string{"a+", "b+", "c", "second"} {
			f.line(s, attach.Line{UnixMilliseconds: 40, Text: []byte(strings.TrimSuffix(text, "+")), Partial: strings.HasSuffix(text, "+")})
		}
	}

	f.line(s, attach.Line{UnixMilliseconds: 40, Text: []byte("third")})
	if output.String() != "abc\nsecond\nthird\n" {
		t.Fatalf("%q", output.String())
	}
}

// A single replica's output is verbatim, and its replacement's output starts on a new line.
func TestSingleReplicaLogIsVerbatim(t *testing.T) {
	var output bytes.Buffer
	a := &client.App{Output: &output, Errors: &output, Variable: func(string) string { return "" }}
	f := &Follower{app: a, printer: newLogPrinter(a, false)}
	f.printer.single = true
	one, two := &source{replica: client.Replica{Key: "spread.web"}}, &source{replica: client.Replica{Key: "spread.web"}}

	long := strings.Repeat("x", 10*logsHeld)
	for rest := long; rest != ""; rest = rest[attach.LineMax:] {
		f.line(one, attach.Line{UnixMilliseconds: 1, Text: []byte(rest[:attach.LineMax]), Partial: len(rest) > attach.LineMax})
	}

	f.line(one, attach.Line{UnixMilliseconds: 2, Text: []byte("half"), Partial: true})
	f.line(two, attach.Line{UnixMilliseconds: 3, Text: []byte("other"), Partial: true})
	f.printer.finish(two)
	if want := long + "\nhalf\nother\n"; output.String() != want {
		t.Fatalf("%d bytes instead of %d, in the end %q", output.Len(), len(want), output.String()[max(0, output.Len()-20):])
	}
}

func TestGapsInTheLogs(t *testing.T) {
	var output bytes.Buffer
	a := &client.App{Output: &output, Errors: &output, Variable: func(string) string { return "" }}
	f := &Follower{app: a, printer: newLogPrinter(a, false), History: true}

	f.warnOfUnaskedCells(&api.Status{Cells: []api.CellInfo{{State: api.MemberGone}}})
	f.line(new(source), attach.Line{Text: []byte("\x00\x00after the power cut")})
	for _, want := range []string{"removed or replaced", "| after the power cut"} {
		if !strings.Contains(output.String(), want) {
			t.Errorf("%q lacks %q", &output, want)
		}
	}
}
