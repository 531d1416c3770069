package syntax

import (
	"strings"
	"unicode/utf8"
)

// Limits of one source.
const (
	// SourceSizeMax bounds the bytes of a source.
	SourceSizeMax = 1 << 20
	// DepthMax bounds how deep blocks nest; a statement of the file itself has depth 0.
	DepthMax = 8
	// StatementsMax bounds the statements of a source, those in blocks included.
	StatementsMax = 1 << 16
	// ExpandedSizeMax is the maximum total number of bytes added by variable expansion.
	ExpandedSizeMax = 1 << 20
)

// Word is one argument of a statement.
type Word struct {
	Position
	Text   string // unescaped, variables replaced
	Quoted bool   // lets callers distinguish keywords from quoted text
}

// Statement is a name with its arguments and perhaps a body in braces.
type Statement struct {
	Position
	Name      string
	Arguments []Word
	Block     bool // has braces, possibly empty
	Body      []Statement
	End       Position // end of the statement, where a missing argument is reported
}

// Options configures ParseWith. The zero value defines no variables.
type Options struct {
	Variables map[string]string // values of ${NAME}
	// Used, if not nil, is called for each use of a defined variable.
	Used      func(name string)
	UnsetHint string // appended to the error for an unset variable
}

// Parse reads a source without variables; see ParseWith.
func Parse(file string, source []byte) ([]Statement, error) {
	return ParseWith(file, source, Options{})
}

// ParseWith parses source, using file only in positions. On failure it returns a nil tree and an error of type Errors.
func ParseWith(file string, source []byte, options Options) ([]Statement, error) {
	start := Position{File: file, Line: 1, Column: 1}
	if len(source) > SourceSizeMax {
		return nil, Errors{Errorf(start, "file has %d bytes, expected at most %d", len(source), SourceSizeMax)}
	}

	text := strings.TrimPrefix(string(source), "\ufeff")
	if valid := validPrefix(text); valid < len(text) {
		l := lexer{source: text, at: start}
		l.advance(valid)
		return nil, Errors{Errorf(l.at, "byte 0x%02x is not text, expected UTF-8", text[valid])}
	}

	p := parser{source: text, at: start, options: &options}
	p.step()
	tree := p.statements(0)
	if err := p.errors.Err(); err != nil {
		return nil, err
	}

	return tree, nil
}

func validPrefix(text string) int {
	for i := 0; i < len(text); {
		r, size := utf8.DecodeRuneInString(text[i:])
		if r == utf8.RuneError && size <= 1 {
			return i
		}
		i += size
	}
	return len(text)
}

// parser is a recursive descent over the tokens with one token of look-ahead.
type parser struct {
	lexer
	token token
	count int // statements read
	stop  bool
}

func (p *parser) step() { p.token = p.next() }

// statements reads until the closing brace of the block (depth > 0) or the end of the source, which is
// left as the current token.
func (p *parser) statements(depth int) []Statement {
	var list []Statement
	for !p.stop && !p.errors.Full() {
		switch p.token.kind {
		case tokenEnd:
			return list
		case tokenBreak:
			p.step()
		case tokenClose:
			if depth > 0 {
				return list
			}
			if len(p.errors) == 0 { // otherwise it is probably a follow-on error
				p.errorf(p.token.at, "unexpected }, expected a statement: no block is open here")
			}
			p.step()
		case tokenOpen:
			p.errorf(p.token.at, "unexpected {, expected it on the line of the statement it belongs to")
			p.step()
		case tokenWord:
			p.count++
			if p.count > StatementsMax {
				p.errorf(p.token.at, "too many statements, expected at most %d", StatementsMax)
				p.stop = true
				return list
			}
			list = append(list, p.statement(depth))
		}
	}

	return list
}

func (p *parser) statement(depth int) Statement {
	name := p.token
	bare := !name.quoted && name.text == name.raw
	if !name.broken && (!bare || !validName(name.text)) {
		p.errorf(name.at, "unexpected %s, expected the name of a statement", name)
	}

	s := Statement{Position: name.at, Name: name.text}
	for p.step(); p.token.kind == tokenWord; p.step() {
		word := Word{Position: p.token.at, Text: p.token.text, Quoted: p.token.quoted}
		s.Arguments = append(s.Arguments, word)
	}

	s.End = p.token.at
	if p.token.kind == tokenOpen {
		p.body(&s, depth)
	}

	return s
}

// body parses { ... } and checks that the statement ends after it.
func (p *parser) body(s *Statement, depth int) {
	open := p.token.at
	if depth >= DepthMax {
		p.errorf(open, "blocks nest too deep, expected at most %d levels", DepthMax)
		p.stop = true
		return
	}

	s.Block = true
	p.step()
	s.Body = p.statements(depth + 1)
	if p.token.kind != tokenClose {
		if p.token.kind == tokenEnd && len(p.errors) == 0 {
			p.errorf(p.token.at, "unexpected end of the file, expected } for the block opened at %d:%d",
				open.Line, open.Column)
		}
		return
	}

	s.End = p.token.at
	p.step()
	if p.token.kind == tokenWord || p.token.kind == tokenOpen {
		p.errorf(p.token.at, "unexpected %s after }, expected a new line or ;", p.token)
	}
}

// validName reports whether a bare word can name a statement: a letter, then letters, digits, . _ -
func validName(name string) bool {
	for i, r := range []byte(name) {
		punctuation := r == '_' || r == '-' || r == '.'
		mayFollow := isDigit(r) || punctuation
		if !isLetter(r) && (i == 0 || !mayFollow) {
			return false
		}
	}
	return name != ""
}
