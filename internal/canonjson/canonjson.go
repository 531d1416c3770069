// Package canonjson implements the canonical JSON over which documents are signed. docs/reference/signatures.md
// specifies it and links to the test vectors.
package canonjson

import (
	"bytes"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"unicode/utf16"
	"unicode/utf8"
)

// IntegerMax is the largest magnitude of a number. Every JSON implementation represents it exactly (RFC 7493).
const IntegerMax = 1<<53 - 1

const depthMax = 32

// Marshal returns the canonical encoding of v.
func Marshal(v any) ([]byte, error) {
	text, err := json.Marshal(v)
	if err != nil {
		return nil, err
	}
	return Canonicalize(text)
}

// Unmarshal decodes text into v. It fails unless v represents text exactly, so that a signature over v covers
// everything that a reader of text sees.
func Unmarshal(text []byte, v any) error {
	text, err := Canonicalize(text)
	if err != nil {
		return err
	}
	if err := json.Unmarshal(text, v); err != nil {
		return err
	}
	if again, err := Marshal(v); err != nil || !bytes.Equal(again, text) {
		return errors.New("the document has unknown, missing or malformed fields")
	}

	return nil
}

// Canonicalize sorts keys, removes whitespace and minimizes escapes. It rejects duplicate keys, invalid UTF-8, lone
// surrogates and numbers that are not plain integers.
func Canonicalize(text []byte) ([]byte, error) {
	if !utf8.Valid(text) || !json.Valid(text) || hasLoneSurrogate(text) {
		return nil, errors.New("not valid JSON in UTF-8")
	}
	d := json.NewDecoder(bytes.NewReader(text))
	d.UseNumber()
	return value(d, 0)
}

// hasLoneSurrogate scans valid JSON for the escapes that encoding/json would silently replace.
func hasLoneSurrogate(text []byte) bool {
	escape := func(i int) rune {
		if !bytes.HasPrefix(text[i:], []byte(`\u`)) {
			return 0
		}
		r, _ := strconv.ParseUint(string(text[i+2:i+6]), 16, 16)
		return rune(r)
	}

	for i := 0; i < len(text); i++ {
		if text[i] != '\\' {
			continue
		}

		if r := escape(i); utf16.IsSurrogate(r) {
			i += 6
			if utf16.DecodeRune(r, escape(i)) == utf8.RuneError {
				return true
			}
		}

		i++
	}

	return false
}

func value(d *json.Decoder, depth int) ([]byte, error) {
	token, err := d.Token()
	if err != nil {
		return nil, err
	}

	switch token := token.(type) {
	case string:
		return quote(token), nil
	case json.Number:
		n, err := token.Int64()
		inRange := err == nil && -IntegerMax <= n && n <= IntegerMax
		if !inRange || token == "-0" {
			return nil, fmt.Errorf("number %.40s is not an integer of at most 53 bits", token)
		}
	case json.Delim:
		if depth == depthMax {
			return nil, errors.New("the document is nested too deeply")
		}
		return container(d, token, depth+1)
	}

	return json.Marshal(token)
}

func container(d *json.Decoder, open json.Delim, depth int) ([]byte, error) {
	var items [][]byte
	members := map[string][]byte{}
	for d.More() {
		var key json.Token
		if open == '{' {
			key, _ = d.Token() // the text is valid
		}

		item, err := value(d, depth)
		switch name, named := key.(string); {
		case err != nil:
			return nil, err
		case !named:
			items = append(items, item)
		case members[name] != nil:
			return nil, fmt.Errorf("duplicate key %.40q", name)
		default:
			members[name] = item
		}
	}

	for _, name := range slices.Sorted(maps.Keys(members)) {
		items = append(items, slices.Concat(quote(name), []byte{':'}, members[name]))
	}

	end, err := d.Token()
	return fmt.Appendf(nil, "%v%s%v", open, bytes.Join(items, []byte{','}), end), err
}

func quote(text string) []byte {
	out := []byte{'"'}
	for _, c := range []byte(text) {
		if i := bytes.IndexByte([]byte("\"\\\b\f\n\r\t"), c); i >= 0 {
			out = append(out, '\\', `"\bfnrt`[i])
		} else if c < ' ' {
			out = fmt.Appendf(out, `\u%04x`, c)
		} else {
			out = append(out, c)
		}
	}

	return append(out, '"')
}

// Bytes32 is a public key or a digest, written in hexadecimal.
type Bytes32 [32]byte

// IsZero reports whether b is unset.
func (b Bytes32) IsZero() bool { return b == Bytes32{} }

func (b Bytes32) String() string { return hex.EncodeToString(b[:]) }

// MarshalText implements encoding.TextMarshaler.
func (b Bytes32) MarshalText() ([]byte, error) { return hex.AppendEncode(nil, b[:]), nil }

// UnmarshalText implements encoding.TextUnmarshaler.
func (b *Bytes32) UnmarshalText(text []byte) error {
	raw, err := hex.AppendDecode(nil, text)
	if err != nil || len(raw) != len(b) {
		return errors.New("expected 64 hexadecimal digits")
	}
	*b = Bytes32(raw)
	return nil
}
