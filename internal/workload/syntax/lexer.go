package syntax

import (
	"fmt"
	"strconv"
	"strings"
	"unicode/utf8"
)

type tokenKind uint8

const (
	tokenEnd   tokenKind = iota // end of input
	tokenBreak                  // new line or ;
	tokenOpen                   // {
	tokenClose                  // }
	tokenWord
)

// token is a lexical token. A word's text is unescaped and expanded; raw is its source text, for messages.
type token struct {
	kind   tokenKind
	at     Position
	text   string
	raw    string
	quoted bool
	broken bool // already reported; suppresses further errors
}

func (t token) String() string {
	switch t.kind {
	case tokenEnd:
		return "the end of the file"
	case tokenBreak:
		return "the end of the statement"
	case tokenOpen, tokenClose, tokenWord:
		return shorten(t.raw)
	}

	panic(fmt.Sprintf("syntax: token of unknown kind %d", t.kind))
}

// lexer splits valid UTF-8 source into tokens.
type lexer struct {
	source   string
	offset   int
	at       Position
	options  *Options
	expanded int // bytes added by variable expansion so far
	errors   Errors
}

func (l *lexer) rest() string { return l.source[l.offset:] }

// advance consumes n bytes, which must end on a character boundary.
func (l *lexer) advance(n int) {
	for _, r := range l.source[l.offset : l.offset+n] {
		if r == '\n' {
			l.at.Line++
			l.at.Column = 1
		} else {
			l.at.Column++
		}
	}

	l.offset += n
}

func (l *lexer) errorf(at Position, format string, arguments ...any) {
	l.errors.Add(Errorf(at, format, arguments...))
}

func (l *lexer) next() token {
	l.skipBlanks()
	rest, at := l.rest(), l.at
	if rest == "" {
		return token{kind: tokenEnd, at: at}
	}

	kind := tokenWord
	switch rest[0] {
	case '\n', ';':
		kind = tokenBreak
	case '{':
		kind = tokenOpen
	case '}':
		kind = tokenClose
	case '"', '\'':
		return l.quoted(rest[0])
	default:
		return l.bare()
	}

	l.advance(1)
	return token{kind: kind, at: at, raw: rest[:1]}
}

// skipBlanks skips spaces, line continuations and comments, but not newlines.
func (l *lexer) skipBlanks() {
	for {
		rest := l.rest()
		switch {
		case rest == "":
			return
		case rest[0] == ' ' || rest[0] == '\t':
			l.advance(1)
		case strings.HasPrefix(rest, "\r\n"):
			l.advance(1)
		case strings.HasPrefix(rest, "\\\n"):
			l.advance(2)
		case strings.HasPrefix(rest, "\\\r\n"):
			l.advance(3)
		case rest[0] == '#':
			l.advance(lineLength(rest))
		default:
			return
		}
	}
}

func lineLength(s string) int {
	if i := strings.IndexByte(s, '\n'); i >= 0 {
		return i
	}
	return len(s)
}

// bare reads a word without quotes.
func (l *lexer) bare() token {
	start, at := l.offset, l.at
	word := token{kind: tokenWord, at: at}
	var text strings.Builder
	for {
		rest := l.rest()
		if endsBare(rest) {
			break
		}
		if strings.HasPrefix(rest, "${") {
			word.broken = !l.variable(&text) || word.broken
			continue
		}

		r, size := utf8.DecodeRuneInString(rest)
		if problem := bareProblem(r); problem != "" && !word.broken {
			l.errorf(l.at, "%s", problem)
			word.broken = true
		}

		text.WriteString(rest[:size])
		l.advance(size)
	}

	word.text, word.raw = text.String(), l.source[start:l.offset]
	return word
}

// endsBare reports whether a bare word ends before rest.
func endsBare(rest string) bool {
	if rest == "" || strings.IndexByte(" \t\n;{}", rest[0]) >= 0 {
		return true
	}

	for _, end := range [...]string{"\r\n", "\\\n", "\\\r\n"} {
		if strings.HasPrefix(rest, end) {
			return true
		}
	}

	return false
}

// bareProblem returns the error message for a character that is invalid in a bare word, or "".
func bareProblem(r rune) string {
	switch {
	case r == '"', r == '\'':
		return `unexpected quote inside a word, expected a space before it or quotes around the whole word`
	case r == '\\':
		return `unexpected backslash, expected double quotes around a word that has one`
	case !printable(r):
		return fmt.Sprintf(`unexpected character %U, expected it as \u{%x} in double quotes`, r, r)
	}

	return ""
}

// printable reports whether r may appear unescaped. Invisible and control characters may not, because they could
// disguise a file's meaning.
func printable(r rune) bool {
	if r == ' ' {
		return true
	}
	return strconv.IsGraphic(r) && r != '\u00a0' && !blankLike(r)
}

func blankLike(r rune) bool {
	switch r {
	case '\u1680', '\u202f', '\u205f', '\u3000':
		return true
	}
	return '\u2000' <= r && r <= '\u200a'
}

// quoted reads a quoted word, which must end on its line. Single quotes disable escapes and variables.
func (l *lexer) quoted(quote byte) token {
	start, at := l.offset, l.at
	word := token{kind: tokenWord, at: at, quoted: true}
	var text strings.Builder
	l.advance(1)

	for {
		rest := l.rest()
		if rest == "" || rest[0] == '\n' || strings.HasPrefix(rest, "\r\n") {
			l.errorf(at, `quote is never closed, expected %c before the end of the line`, quote)
			word.broken = true
			break
		}

		if rest[0] == quote {
			l.advance(1)
			l.checkBoundary(&word)
			break
		}

		if quote == '"' && strings.HasPrefix(rest, "${") {
			word.broken = !l.variable(&text) || word.broken
			continue
		}
		if rest[0] == '\\' && quote == '"' {
			word.broken = !l.escape(&text) || word.broken
			continue
		}

		r, size := utf8.DecodeRuneInString(rest)
		if !printable(r) && r != '\t' && !word.broken {
			l.errorf(l.at, `unexpected character %U, expected it as \u{%x}`, r, r)
			word.broken = true
		}

		text.WriteString(rest[:size])
		l.advance(size)
	}

	word.text, word.raw = text.String(), l.source[start:l.offset]
	return word
}

// checkBoundary rejects the ambiguous forms "a"b and "a""b".
func (l *lexer) checkBoundary(word *token) {
	rest := l.rest()
	if rest == "" || strings.IndexByte(" \t\r\n;{}", rest[0]) >= 0 {
		return
	}

	if !word.broken {
		r, _ := utf8.DecodeRuneInString(rest)
		l.errorf(l.at, "unexpected %q right after a quoted word, expected a space", r)
		word.broken = true
	}
}

// escape consumes one backslash sequence inside quotes.
func (l *lexer) escape(text *strings.Builder) bool {
	const expected = `expected one of \" \\ \$ \n \r \t \u{HEX}`
	at, rest := l.at, l.rest()
	if len(rest) > 1 {
		if i := strings.IndexByte(`"\$nrt`, rest[1]); i >= 0 {
			text.WriteByte("\"\\$\n\r\t"[i])
			l.advance(2)
			return true
		}
	}

	if !strings.HasPrefix(rest, `\u{`) {
		l.errorf(at, "unknown escape, %s", expected)
		l.advance(1)
		return false
	}

	l.advance(3)
	digits, _, closed := strings.Cut(l.rest()[:lineLength(l.rest())], "}")
	value, err := strconv.ParseUint(digits, 16, 32)
	wellFormed := closed && err == nil && len(digits) <= 6
	if !wellFormed || !utf8.ValidRune(rune(value)) || value > utf8.MaxRune {
		l.errorf(at, `bad character escape, expected \u{HEX} with the number of a Unicode character`)
		return false
	}

	text.WriteRune(rune(value))
	l.advance(len(digits) + 1)
	return true
}

// variable consumes ${NAME} and writes its value.
func (l *lexer) variable(text *strings.Builder) bool {
	at := l.at
	l.advance(2)
	line := l.rest()[:lineLength(l.rest())]
	expression, _, closed := strings.Cut(line, "}")
	name, fallback, hasFallback := strings.Cut(expression, ":-")

	validFallback := !strings.Contains(fallback, "${") &&
		!strings.ContainsFunc(fallback, func(r rune) bool { return !printable(r) })
	if !closed || !ValidVariable(name) || !validFallback {
		l.errorf(at, "bad variable, expected ${NAME} with letters, digits and _ in the name")
		if closed { // so that its } is not taken for the end of a block
			l.advance(len(expression) + 1)
		}
		return false
	}

	l.advance(len(expression) + 1)
	value, set := l.options.Variables[name]
	if value == "" {
		value = fallback
	}
	if !set && !hasFallback {
		l.errorf(at, "variable %s is not set, expected a value for it%s", name, l.options.UnsetHint)
		return false
	}
	if set && l.options.Used != nil {
		l.options.Used(name)
	}

	if !utf8.ValidString(value) {
		l.errorf(at, "variable %s holds bytes that are not text, expected UTF-8", name)
		return false
	}
	l.expanded += len(value)
	if l.expanded > ExpandedSizeMax {
		l.errorf(at, "the variable values are too long, expected at most %d bytes in total", ExpandedSizeMax)
		return false
	}

	text.WriteString(value)
	return true
}

// ValidVariable reports whether name can be used as ${name}: a letter or _, then up to 63 letters,
// digits and _.
func ValidVariable(name string) bool {
	for i, r := range []byte(name) {
		mayLead := isLetter(r) || r == '_'
		if !mayLead && (i == 0 || !isDigit(r)) {
			return false
		}
	}
	return name != "" && len(name) <= 64
}

func isLetter(c byte) bool {
	lower := 'a' <= c && c <= 'z'
	upper := 'A' <= c && c <= 'Z'
	return lower || upper
}

func isDigit(c byte) bool { return '0' <= c && c <= '9' }

// shorten truncates source text for an error message.
func shorten(raw string) string {
	const lengthMax = 40
	if utf8.RuneCountInString(raw) <= lengthMax {
		return raw
	}
	return string([]rune(raw)[:lengthMax-3]) + "..."
}
