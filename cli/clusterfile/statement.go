package clusterfile

import (
	"cmp"
	"crypto/rand"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"colloid.net/internal/workload/syntax"
)

// Package syntax expands every ${NAME}. To keep a reference, the parser gives it a value that names it. That value is
// random, so that no other text can be taken for one.
var (
	marker           = rand.Text()
	markedPattern    = regexp.MustCompile(marker + `(\w+?)` + marker)
	referencePattern = regexp.MustCompile(`\$\{(\w+)\}`)
)

func marked(name string) string { return marker + name + marker }

func unmark(text string) string { return markedPattern.ReplaceAllString(text, "$${$1}") }

// parseTree parses a text without resolving its references.
func parseTree(name, text string) ([]syntax.Statement, error) {
	variables := map[string]string{}
	for _, match := range referencePattern.FindAllStringSubmatch(text, -1) {
		variables[match[1]] = marked(match[1])
	}
	return syntax.ParseWith(name, []byte(text), syntax.Options{Variables: variables})
}

// Canonical returns a statement on one line, with uniform spacing and quotes.
func Canonical(s syntax.Statement) string {
	text := s.Name
	for _, argument := range s.Arguments {
		word := syntax.Quote(argument.Text)
		if argument.Quoted && word == argument.Text { // a quoted word is never a keyword such as "any"
			word = `"` + word + `"`
		}
		text += " " + unmark(word)
	}

	if !s.Block {
		return text
	}

	var body []string
	for _, inner := range s.Body {
		body = append(body, Canonical(inner))
	}
	return text + " { " + strings.Join(body, "; ") + " }"
}

// ParseStatement parses exactly one statement, which may have references.
func ParseStatement(text string) (syntax.Statement, error) {
	tree, err := parseTree("statement", text)
	if err != nil {
		return syntax.Statement{}, err
	}
	if len(tree) != 1 {
		return syntax.Statement{}, errors.New("expected exactly one statement")
	}
	return tree[0], nil
}

// Expand replaces the references in a statement with the values that lookup returns. It fails if one is empty.
func Expand(statement string, lookup func(name string) string) (syntax.Statement, error) {
	var missing error
	s, err := Fill(statement, func(name string) string {
		value := lookup(name)
		if value == "" {
			missing = fmt.Errorf("the secret %s is not known here: set the environment variable of that name", name)
		}
		return value
	})
	return s, cmp.Or(err, missing)
}

// Fill is like Expand, but keeps each reference for which lookup returns "".
func Fill(statement string, lookup func(name string) string) (syntax.Statement, error) {
	s, err := ParseStatement(statement)
	if err != nil {
		return s, err
	}

	eachStatement(&s, func(inner *syntax.Statement) {
		for i := range inner.Arguments {
			word := &inner.Arguments[i]
			word.Text = markedPattern.ReplaceAllStringFunc(word.Text, func(reference string) string {
				return cmp.Or(lookup(strings.ReplaceAll(reference, marker, "")), reference)
			})
		}
	})
	return s, nil
}

func eachStatement(s *syntax.Statement, visit func(*syntax.Statement)) {
	visit(s)
	for i := range s.Body {
		eachStatement(&s.Body[i], visit)
	}
}

// secretKeywords lists the statements, at any depth, whose last argument is a secret.
var secretKeywords = map[string][]string{
	"backup":   {"password", "s3_key"},
	"blockd":   {"token", "s3_key"},
	"controld": {"mirror"},
	"edged":    {"dns_provider"},
	"gwd":      {"password"},
	"notifyd":  {"webhook"},
	Registries: {"password"},
}

// MayHoldSecrets reports whether a policy has any statement that takes a secret.
func MayHoldSecrets(policy string) bool { return secretKeywords[policy] != nil }

// replaceSecrets returns a canonical statement in which replace has chosen the text of each secret.
func replaceSecrets(policy, statement string, replace func(keyword, value string) string) string {
	s, err := ParseStatement(statement)
	if err != nil {
		return ""
	}

	eachStatement(&s, func(inner *syntax.Statement) {
		if len(inner.Arguments) == 0 || !slices.Contains(secretKeywords[policy], inner.Name) {
			return
		}
		last := &inner.Arguments[len(inner.Arguments)-1]
		last.Text = replace(inner.Name, last.Text)
	})
	return Canonical(s)
}

// Conceal replaces the secrets in a canonical statement with references, and returns their values by name. Each name
// is new, so a changed secret changes the file, and an old value can never pass for the new one.
func Conceal(policy, statement string) (concealed string, secrets map[string]string) {
	secrets = map[string]string{}
	concealed = replaceSecrets(policy, statement, func(keyword, value string) string {
		if markedPattern.MatchString(value) {
			return value
		}

		name := strings.ToUpper(policy + "_" + keyword + "_" + randomTag())
		secrets[name] = value
		return marked(name)
	})
	return concealed, secrets
}

// originPattern matches the scheme and the host of a URL.
var originPattern = regexp.MustCompile(`^(https?://)(?:[^/]*@)?([^/?#\s"]*)`)

// Redact returns a canonical statement as it may be shown, and reports whether it has a secret.
func Redact(policy, statement string) (shown string, hasSecret bool) {
	shown = replaceSecrets(policy, statement, func(keyword, value string) string {
		hasSecret = true
		origin := originPattern.FindStringSubmatch(value)
		if keyword == "webhook" && origin != nil {
			return origin[1] + origin[2] + "/..."
		}
		return "..."
	})
	return shown, hasSecret
}
