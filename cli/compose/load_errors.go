package compose

import (
	"bytes"
	"fmt"
	"regexp"
	"strings"
)

// compose-go has no exported types for these errors. If their text changes, they are passed on as they are.
var (
	unknownKeyError = regexp.MustCompile(`^validating (.+): (\S+) false schema$`)
	badTokenError   = regexp.MustCompile(`found character that cannot start any token`)
)

// explainSyntaxError names a cause that the error does not show, because it is invisible.
func explainSyntaxError(file string, text []byte, err error) error {
	if before, _, found := bytes.Cut(text, []byte("\u00a0")); found {
		err = fmt.Errorf("%w\n  Line %d has a no-break space, as text from a web page can. Replace it with a space.", err, 1+bytes.Count(before, []byte("\n")))
	}
	return fmt.Errorf("failed to parse %s: %w", file, err)
}

// explainLoadError adds the names of the files to an error of compose-go, and rewords the errors for common typing mistakes.
func explainLoadError(files []string, err error) error {
	if match := unknownKeyError.FindStringSubmatch(err.Error()); match != nil {
		return fmt.Errorf("%s: %s: Compose has no such key\n"+
			"  Check its spelling and its indentation. Colloid's own keys, such as ingress, go under %s.", match[1], match[2], extension)
	}

	if badTokenError.MatchString(err.Error()) {
		err = fmt.Errorf("%w\n  Indent with spaces instead of tabs, and put quotes around a value that begins with @ or %%.", err)
	}
	return fmt.Errorf("%s: %w", strings.Join(files, ", "), err)
}
