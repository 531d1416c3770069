package archtest

import (
	"errors"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"colloid.net/cli"
	"colloid.net/internal/testenv"
)

var (
	// printedCommand matches a command in backquotes, in double quotes, or after a word that introduces one.
	printedCommand = regexp.MustCompile("`(?:sudo )?(colloid[\\s%][^`]*)`|\"(?:sudo )?(colloid\\s[^\"$]*)\"|\\b(?:see|check|sudo) (colloid [^\n,;:)\\]`\"|]*)")
	// bareCommand matches a line that begins with a command and has a variable part.
	bareCommand = regexp.MustCompile(`(?m)^ *colloid [a-z-]+ .*%`)
	// otherCommand matches the command of another program in backquotes, if it has a variable part.
	otherCommand = regexp.MustCompile("`(sudo|ssh|ssh-keygen|systemctl|journalctl|usermod|chown|chmod|rm|docker|restic|blockd) [^`]*%")
	// privateCommand matches the command of a program that the packages install outside PATH.
	privateCommand = regexp.MustCompile("`(sudo )?(backup|blockd|bpfd|consoled|controld|edged|gwd|meshd|mountd|notifyd|runnerd|volumed) [a-z-][^`]*`")
	// singularNoun matches the aliases that the CLI accepts but never prints.
	singularNoun = regexp.MustCompile(`^colloid\s+(backup|cell|image|release|volume)\b`)

	formatVerb  = regexp.MustCompile(`%[.\d\[\]]*[a-z]`)
	shellWord   = regexp.MustCompile(`(?:'[^']*'|"[^"]*"|\S)+`)
	placeholder = regexp.MustCompile(`^[A-Z]+$`)
)

var errSingular = errors.New("write the plural, as the help does")

// sampleValue stands for any argument. It is a valid name, number and key.
var sampleValue = strings.Repeat("0", 63) + "1"

// checkCommand parses a command line that begins with "colloid" and may have placeholders.
func checkCommand(line string) error {
	if singularNoun.MatchString(line) {
		return errSingular
	}

	var words []string
	for _, word := range shellWord.FindAllString(formatVerb.ReplaceAllString(line, sampleValue), -1)[1:] {
		if slices.Contains([]string{"|", ">", "<", "&&", "#"}, word) {
			break
		}
		words = append(words, placeholder.ReplaceAllString(word, sampleValue))
	}

	for i := 1; i < len(words); i++ {
		if words[i-1] == "--timeout" && words[i] == sampleValue {
			words[i] = "1s"
		}
	}
	return cli.CheckArguments(words)
}

// checkMention is like checkCommand, but allows for prose that names a command or a flag without its arguments.
func checkMention(line string) error {
	err := checkCommand(line)
	if err == nil || errors.Is(err, errSingular) {
		return err
	}
	if _, isName := cli.Usage(strings.TrimPrefix(line, "colloid")); isName {
		return nil
	}

	for range 3 {
		line += " " + sampleValue
		if checkCommand(line) == nil {
			return nil
		}
	}
	return err
}

// textOf returns the text of a literal or a concatenation, with %s for each operand that is not a string literal.
func textOf(e ast.Expr) string {
	if sum, isBinary := e.(*ast.BinaryExpr); isBinary && sum.Op == token.ADD {
		return textOf(sum.X) + textOf(sum.Y)
	}
	if literal, isLiteral := e.(*ast.BasicLit); isLiteral && literal.Kind == token.STRING {
		text, _ := strconv.Unquote(literal.Value)
		return text
	}
	return "%s"
}

// commandCheck collects the faults of the commands in one file.
type commandCheck struct {
	count  int
	faults []string
}

func (c *commandCheck) note(line string, err error) {
	c.count++
	if err != nil {
		c.faults = append(c.faults, line+": "+err.Error())
	}
}

func (c *commandCheck) unquoted(line string) {
	c.faults = append(c.faults, line+": build a command with variable arguments with cmdline.Format")
}

// prose checks the commands that a text mentions.
func (c *commandCheck) prose(text string) {
	for _, match := range printedCommand.FindAllStringSubmatch(text, -1) {
		switch line := strings.Join(match[1:], ""); {
		case formatVerb.MatchString(line):
			c.unquoted(line)
		case !strings.ContainsAny(line, "[|") && !strings.Contains(line, "..."): // see checkSynopsis for those
			c.note(line, checkMention(line))
		}
	}
}

// format checks the first argument of cmdline.Format, which must be a complete command.
func (c *commandCheck) format(e ast.Expr) {
	_, isLiteral := e.(*ast.BasicLit)
	switch line := textOf(e); {
	case !isLiteral || strings.ContainsAny(line, "'\"`"):
		c.faults = append(c.faults, line+": the format must be one literal without quotes")
	case strings.HasPrefix(line, "colloid ") && line != "colloid %s":
		c.note(line, checkCommand(line))
	}
}

func (c *commandCheck) source(t *testing.T, text string) {
	file, err := parser.ParseFile(token.NewFileSet(), "", text, parser.SkipObjectResolution)
	if err != nil {
		t.Fatal(err)
	}

	isCovered := map[ast.Node]bool{} // by the check of an enclosing expression
	ast.Inspect(file, func(node ast.Node) bool {
		switch e := node.(type) {
		case *ast.CallExpr:
			if name := types.ExprString(e.Fun); name == "cmdline.Format" || name == "Format" { // or inside that package
				c.format(e.Args[0])
				isCovered[e.Args[0]] = true
			}
		case *ast.BinaryExpr:
			isCovered[e.X] = e.Op == token.ADD
			isCovered[e.Y] = e.Op == token.ADD
		}

		if e, isExpression := node.(ast.Expr); isExpression && !isCovered[e] {
			message := textOf(e)
			c.prose(message)
			if command := privateCommand.FindString(message); command != "" {
				c.faults = append(c.faults, command+": name the program by its path in /usr/lib/colloid")
			}
			if bareCommand.MatchString(message) || otherCommand.MatchString(message) {
				c.unquoted(message)
			}
		}
		return true
	})
}

// Operators paste the commands that messages, help, guides and the console show.
func TestPrintedCommandsParse(t *testing.T) {
	testenv.Full(t)
	substitution := regexp.MustCompile(`\$\{[^}]*\}`)
	commentBreak := regexp.MustCompile(`\n *#`)

	total := 0
	err := filepath.WalkDir(root, func(path string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		path = strings.TrimPrefix(path, root)
		if entry.IsDir() && slices.Contains([]string{"test", "testdata", "bin", "dist", ".git"}, entry.Name()) {
			return fs.SkipDir
		}

		var c commandCheck
		switch filepath.Ext(path) {
		case ".go":
			if !strings.HasSuffix(path, "_test.go") {
				c.source(t, readText(t, path))
			}
		case ".js":
			c.prose(substitution.ReplaceAllString(strings.ReplaceAll(readText(t, path), "\\`", "`"), sampleValue))
		case ".md":
			c.prose("`" + strings.Join(parseManual(path, readText(t, path)).spans, "` `") + "`")
		case ".policy", ".colloid", ".conf", ".yaml":
			c.prose(commentBreak.ReplaceAllString(readText(t, path), ""))
		}

		total += c.count
		for _, fault := range c.faults {
			t.Errorf("%s: %s", path, fault)
		}
		return nil
	})
	if err != nil || total < 500 {
		t.Errorf("checked %d commands: %v", total, err)
	}
}

func TestPrintedCommandsWithFaultsAreFound(t *testing.T) {
	for _, expression := range []string{
		"\"see `colloid logs \" + name + \"`\"",
		"fmt.Sprintf(\"see `colloid \" + \"logs %s`\", name)",
		"\"see `colloid volumes frob`\"",
		"\"see `colloid volume df`\"",
		"\"see `colloid status --frob`\"",
		"\"see `colloid cluster lock now`\"",
		"\"run `sudo rm \" + path + \"`\"",
		"\"use `blockd export`\"",
		`"colloid logs " + name`,
		`cmdline.Format("colloid volumes import %s", name)`,
		`cmdline.Format("colloid logs '%s'", name)`,
		`cmdline.Format("colloid logs " + name)`,
	} {
		var c commandCheck
		c.source(t, "package p; var _ = "+expression)
		if len(c.faults) == 0 {
			t.Errorf("%s is accepted", expression)
		}
	}
}
