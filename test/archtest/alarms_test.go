package archtest

import (
	"cmp"
	"flag"
	"go/ast"
	"go/token"
	"go/types"
	"io"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"
	"unicode"

	"colloid.net/cli/client"
	"colloid.net/cli/output"
	"colloid.net/ipc/api"
)

// No test can provoke every alarm, so the transcript is made from the source. It has each text and remedy that the daemons
// compose, with a {placeholder} for each value that is known only at run time. The CLI's own code prints it.
const alarmTranscript = "testdata/alarms.txt"

var rewrite = flag.Bool("rewrite", false, "update "+alarmTranscript)

func TestReferenceIsCurrent(t *testing.T) {
	var want strings.Builder
	for _, alarm := range findAlarms(t) {
		printVariants(&want, alarm)
		want.WriteString("\n")
	}

	if *rewrite {
		if err := os.WriteFile(alarmTranscript, []byte(want.String()), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	if readText(t, "test/archtest/"+alarmTranscript) != want.String() {
		t.Error(alarmTranscript + " is out of date: run make docs, and read the changed alarms as a new user would")
	}
}

// printVariants prints each text of an alarm, and then each of its remedies.
func printVariants(w io.Writer, alarm api.Alarm) {
	var status api.Status
	for text := range strings.SplitSeq(alarm.Text, alternative) {
		status.Raise(alarm.Code.New(alarm.Severity, text, ""))
	}

	remedies := strings.Split(alarm.Hint, alternative)
	status.Alarms[len(status.Alarms)-1].Hint = remedies[0]
	client.PrintAlarms(w, &status)

	for _, remedy := range remedies[1:] {
		output.PrintWrapped(w, "     or:  ", remedy)
	}
}

func TestEveryAlarmIsInTheTranscriptWithARemedy(t *testing.T) {
	status := api.Status{Alarms: findAlarms(t)}
	for _, kind := range api.AlarmKinds() {
		if !status.HasAlarm(kind.Code) {
			t.Errorf("no code raises the alarm %s in a way that findAlarms recognizes", kind.Code)
		}
	}

	for _, alarm := range status.Alarms {
		for remedy := range strings.SplitSeq(alarm.Hint, alternative) {
			if remedy == "" || unicode.IsLower(rune(remedy[0])) {
				t.Errorf("%s: %q needs a remedy in whole sentences, but has %q", alarm.Code, alarm.Text, remedy)
			}
		}
	}
}

// forwardedAlarms has the codes of the alarms whose text and remedy reach their daemon through a notice or a callback. A key
// is the prefix of a package, and the name of the function that the package calls.
var forwardedAlarms = map[[2]string]api.Alarm{
	{"addons/edged", "Post"}:              {Code: api.AlarmEdgeDegraded, Severity: api.Warning},
	{"internal/hostnet", "Post"}:          {Code: api.AlarmNetworkDegraded, Severity: api.Warning},
	{"runnerd", "Post"}:                   {Code: api.AlarmNetworkDegraded, Severity: api.Warning},
	{"meshd/daemon/resolver", "Post"}:     {Code: api.AlarmDNSDegraded, Severity: api.Warning},
	{"meshd/daemon", "showAddress"}:       {Code: api.AlarmCellAddressLost, Severity: api.Critical},
	{"meshd/daemon/apiserver", "OnFault"}: {Code: api.AlarmStateSocketLost, Severity: api.Critical},
	{"meshd/daemon/storage", "OnFault"}:   {Code: api.AlarmStateDamaged, Severity: api.Critical},
}

// findAlarms returns the alarms that the source composes, sorted by code.
func findAlarms(t *testing.T) (alarms []api.Alarm) {
	files := slices.DeleteFunc(loadTree(t), func(f file) bool { return f.test || f.generated || strings.HasPrefix(f.pkg, "test/") })
	declared := declarationsOf(files)

	for _, f := range files {
		for _, declaration := range f.syntax.Decls {
			s := textScope{declared: declared, pkg: f.pkg, function: declaration}
			for node := range ast.Preorder(declaration) {
				alarms = append(alarms, s.alarmsAt(node)...)
			}
		}
	}

	compare := func(a, b api.Alarm) int {
		return cmp.Or(cmp.Compare(a.Code, b.Code), cmp.Compare(a.Text, b.Text), cmp.Compare(a.Hint, b.Hint), cmp.Compare(a.Severity, b.Severity))
	}
	slices.SortFunc(alarms, compare)
	return slices.CompactFunc(alarms, func(a, b api.Alarm) bool { return compare(a, b) == 0 })
}

// declarationsOf returns the functions that return text, and the values of constants and variables, by "package.name".
func declarationsOf(files []file) map[string]ast.Node {
	declared := map[string]ast.Node{}
	for _, f := range files {
		prefix := path.Base(f.pkg) + "."
		ast.Inspect(f.syntax, func(node ast.Node) bool {
			switch d := node.(type) {
			case *ast.FuncDecl:
				if d.Type.Results.NumFields() > 0 && lastName(d.Type.Results.List[0].Type) == "string" {
					declared[prefix+d.Name.Name] = d
				}
				return false
			case *ast.ValueSpec:
				for i, value := range d.Values {
					declared[prefix+d.Names[i].Name] = value
				}
			}
			return true
		})
	}
	return declared
}

// textScope evaluates the string expressions of one function.
type textScope struct {
	declared map[string]ast.Node
	pkg      string
	function ast.Node
}

// codeOf returns the code that an expression such as api.AlarmCellDead names, or "".
func (s textScope) codeOf(e ast.Expr) api.AlarmCode {
	definition, isCall := s.declared[types.ExprString(e)].(*ast.CallExpr)
	if !isCall || lastName(definition.Fun) != "defineAlarm" {
		return ""
	}
	return api.AlarmCode(textOf(definition.Args[0]))
}

// alarmsAt returns the variants of the alarm that a node composes, if it composes one.
func (s textScope) alarmsAt(node ast.Node) []api.Alarm {
	call, isCall := node.(*ast.CallExpr)
	if !isCall || len(call.Args) < 2 {
		return nil
	}

	name, args := lastName(call.Fun), call.Args
	if method, isMethod := call.Fun.(*ast.SelectorExpr); isMethod && s.codeOf(method.X) != "" {
		if name == "New" {
			name, args = lastName(args[0]), args[1:]
		}
		return s.variants(s.codeOf(method.X), name, args[0], args[1])
	}

	// A local helper takes the code, the severity, the text and the remedy.
	if len(args) == 4 && s.codeOf(args[0]) != "" && name != "showFault" {
		return s.variants(s.codeOf(args[0]), lastName(args[1]), args[2], args[3])
	}

	for key, kind := range forwardedAlarms {
		if strings.HasPrefix(s.pkg, key[0]) && name == key[1] {
			return s.variants(kind.Code, string(kind.Severity), args[0], args[1])
		}
	}
	return nil
}

// variants returns one alarm with all its texts and remedies, because it cannot tell which remedy goes with which text.
func (s textScope) variants(code api.AlarmCode, severity string, text, hint ast.Expr) []api.Alarm {
	level := api.Severity(strings.ToLower(severity))
	if level.Rank() == 0 {
		level = "varies"
	}

	var subject string
	switch {
	case strings.HasPrefix(string(code), "volume-") || code == api.AlarmBackupStale:
		subject = "volume {name}: "
	case s.pkg == "meshd/workloads/summary" && strings.HasPrefix(string(code), "workload-"):
		subject = "{name}: "
	}

	texts, hints := distinct(s.evaluate(text, 0)), distinct(s.evaluate(hint, 0))
	if len(texts) == 0 || !slices.ContainsFunc(slices.Concat(texts, hints), hasWords.MatchString) {
		return nil // the call clears the alarm, or only passes one on
	}
	return []api.Alarm{code.New(level, subject+strings.Join(texts, alternative+subject), strings.Join(hints, alternative))}
}

// alternative separates the variants of a text or a remedy.
const alternative = "\n"

func distinct(texts []string) (kept []string) {
	for _, text := range texts {
		if text != "" && !slices.Contains(kept, text) {
			kept = append(kept, text)
		}
	}
	return kept
}

// evaluate returns the texts that an expression can have. For a call, result selects one of the function's results.
func (s textScope) evaluate(e ast.Expr, result int) []string {
	var texts []string
	switch e := e.(type) {
	case *ast.BasicLit:
		if e.Kind == token.STRING {
			return []string{textOf(e)}
		}
	case *ast.BinaryExpr:
		if e.Op == token.ADD {
			return concatenate(s.evaluate(e.X, 0), s.evaluate(e.Y, 0))
		}
	case *ast.Ident:
		texts = s.variable(e)
	case *ast.SelectorExpr:
		texts = s.declaration(lastName(e.X), e.Sel.Name, 0)
	case *ast.CallExpr:
		texts = s.call(e, result)
	}

	// A value without words is better described by its name than by the way in which it is computed.
	if !slices.ContainsFunc(texts, hasWords.MatchString) {
		return []string{"{" + strings.ToLower(lastName(e)) + "}"}
	}
	return texts
}

var (
	hasWords  = regexp.MustCompile(`[a-z] | [a-z]`)
	valueVerb = regexp.MustCompile(`%[.\d\[\]]*[a-z%]`)
)

// variable returns the values that the function has given to a variable before its use, or else the package's constant.
func (s textScope) variable(use *ast.Ident) (texts []string) {
	for node := range ast.Preorder(s.function) {
		if constant, isValue := node.(*ast.ValueSpec); isValue && constant.Names[0].Name == use.Name && len(constant.Values) == 1 {
			texts = s.evaluate(constant.Values[0], 0)
		}

		assignment, isAssignment := node.(*ast.AssignStmt)
		if !isAssignment || assignment.End() > use.Pos() {
			continue
		}
		i := slices.IndexFunc(assignment.Lhs, func(e ast.Expr) bool { return types.ExprString(e) == use.Name })
		if i < 0 {
			continue
		}

		at := min(i, len(assignment.Rhs)-1)
		values := s.evaluate(assignment.Rhs[at], i-at)
		switch assignment.Tok {
		case token.DEFINE:
			texts = values
		case token.ADD_ASSIGN:
			texts = append(texts, concatenate(texts[:min(1, len(texts))], values)...)
		default:
			texts = append(texts, values...)
		}
	}

	if texts == nil {
		return s.declaration(path.Base(s.pkg), use.Name, 0)
	}
	return texts
}

func (s textScope) call(e *ast.CallExpr, result int) (texts []string) {
	switch types.ExprString(e.Fun) {
	case "fmt.Sprintf", "fmt.Errorf", "cmdline.Format":
		return s.format(s.evaluate(e.Args[0], 0)[0], e.Args[1:])
	case "errors.New", "cmp.Or":
		for _, argument := range e.Args {
			texts = append(texts, s.evaluate(argument, 0)...)
		}
		return texts
	}

	// Without types, a name is all that identifies a method. The unexported ones belong to this package.
	if name := lastName(e.Fun); !token.IsExported(name) {
		return s.declaration(path.Base(s.pkg), name, result)
	}
	pkg, name, _ := strings.Cut(types.ExprString(e.Fun), ".")
	return s.declaration(pkg, name, result)
}

// declaration returns the value of a package's constant, or one result of each return statement of its function.
func (s textScope) declaration(pkg, name string, result int) (texts []string) {
	declaration := s.declared[pkg+"."+name]
	if declaration == nil || declaration == s.function {
		return nil
	}

	s.pkg, s.function = pkg, declaration
	if value, isValue := declaration.(ast.Expr); isValue {
		return s.evaluate(value, 0)
	}

	ast.Inspect(declaration, func(node ast.Node) bool {
		if statement, isReturn := node.(*ast.ReturnStmt); isReturn && len(statement.Results) > 0 {
			at := min(result, len(statement.Results)-1)
			texts = append(texts, s.evaluate(statement.Results[at], result-at)...)
		}
		_, isClosure := node.(*ast.FuncLit)
		return !isClosure
	})
	return distinct(texts)
}

func (s textScope) format(format string, arguments []ast.Expr) []string {
	literals := valueVerb.Split(format, -1)
	texts := literals[:1]

	next := 0
	for i, verb := range valueVerb.FindAllString(format, -1) {
		values := []string{"%"}
		if verb != "%%" {
			values = s.evaluate(arguments[min(next, len(arguments)-1)], 0)
			next++
		}
		texts = concatenate(concatenate(texts, values), literals[i+1:i+2])
	}
	return texts
}

// concatenate joins heads and tails, so that each appears at least once.
func concatenate(heads, tails []string) (texts []string) {
	if len(heads) == 0 {
		return tails
	}

	for i := range max(len(heads), len(tails)) {
		texts = append(texts, heads[min(i, len(heads)-1)]+tails[min(i, len(tails)-1)])
	}
	return texts
}

// lastName returns the identifier that best describes an expression.
func lastName(e ast.Expr) string {
	switch e := e.(type) {
	case *ast.Ident:
		return e.Name
	case *ast.SelectorExpr:
		if slices.Contains([]string{"String", "Round", "Format", "UTC"}, e.Sel.Name) {
			return lastName(e.X)
		}
		return e.Sel.Name
	case *ast.CallExpr:
		if slices.Contains([]string{"string", "Join", "Or", "OneLine"}, lastName(e.Fun)) && len(e.Args) > 0 {
			return lastName(e.Args[0])
		}
		return lastName(e.Fun)
	}
	return "value"
}
