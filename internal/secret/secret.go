// Package secret has the types of values that may be secret. They print as [Mask] with every verb of package fmt and in every
// log, so a new message cannot leak one by accident.
//
// Encoders such as encoding/json write the real value. So does fmt for a struct's unexported field, whose methods it cannot call.
package secret

import (
	"fmt"
	"io"
	"regexp"
	"strings"
)

// Mask is printed in place of a secret.
const Mask = "***"

// Text is a password, a key, or the value of a variable.
type Text string

// Reveal returns the value, for the program or file that needs it.
func (t Text) Reveal() string { return string(t) }

// Format implements [fmt.Formatter].
func (Text) Format(f fmt.State, _ rune) { _, _ = io.WriteString(f, Mask) }

// List is a list of words that may contain a secret, such as a command line or a list of NAME=value.
type List []string

// Format implements [fmt.Formatter].
func (List) Format(f fmt.State, verb rune) { Text("").Format(f, verb) }

// urlPassword matches a URL up to the last @ of its authority. The password may contain an unescaped @ or slash, and the user may
// be empty, as in redis://:PASSWORD@cache.
var urlPassword = regexp.MustCompile(`(://[^\s:/@]*:)(\S+)@`)

// MaskURLs replaces the passwords of the URLs in a text.
func MaskURLs(text string) string { return urlPassword.ReplaceAllString(text, "${1}"+Mask+"@") }

// PasswordsIn returns the passwords of the URLs in a text.
func PasswordsIn(text string) (passwords []Text) {
	for _, match := range urlPassword.FindAllStringSubmatch(text, -1) {
		passwords = append(passwords, Text(match[2]))
	}
	return passwords
}

// MaskQuery replaces the query of a URL or a path, which is a usual place for a token.
func MaskQuery(target string) string {
	if path, _, hasQuery := strings.Cut(target, "?"); hasQuery {
		return path + "?" + Mask
	}
	return target
}
