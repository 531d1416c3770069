// Package lazy postpones work that most runs of a program never need.
package lazy

import (
	"regexp"
	"sync"
)

// Regexp compiles an expression at its first use. Use it for a large counted repetition such as {1,128}, whose compiled form
// takes up to a third of a MiB in every process that links the package.
func Regexp(expression string) func() *regexp.Regexp {
	return sync.OnceValue(func() *regexp.Regexp { return regexp.MustCompile(expression) })
}
