package archtest

import (
	"go/ast"
	"go/token"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// cutsText matches the functions of package strings that search a text, or take a part of it. Lines is not among them, because it
// serves to indent a message.
var cutsText = regexp.MustCompile(`^(Contains|Cut|HasPrefix|HasSuffix|Index|LastIndex|Split|TrimPrefix|TrimSuffix)`)

// readsDaemonText has the one file that shortens the text of a daemon's reply, which has no other form.
const readsDaemonText = "cli/client/connection.go"

// Code that depends on the wording of an error breaks in silence when someone improves that wording.
func TestTheCLICutsUpNoError(t *testing.T) {
	for _, f := range loadTree(t) {
		if f.test || !strings.HasPrefix(f.path, "cli/") || f.path == readsDaemonText {
			continue
		}

		for _, position := range cutErrors(f) {
			t.Errorf("%s: this depends on the text of an error; use its type, exit.CauseOf or exit.Reasons", position)
		}
	}
}

func cutErrors(f file) (found []token.Position) {
	for node := range ast.Preorder(f.syntax) {
		call, isCall := node.(*ast.CallExpr)
		if !isCall {
			continue
		}

		function, isSelected := call.Fun.(*ast.SelectorExpr)
		if isSelected && cutsText.MatchString(function.Sel.Name) && slices.ContainsFunc(call.Args, isErrorText) && !isSplitRemedy(function) {
			found = append(found, f.positions.Position(call.Pos()))
		}
	}
	return found
}

func isSplitRemedy(function *ast.SelectorExpr) bool { return function.Sel.Name == "SplitRemedy" }

func isErrorText(expression ast.Expr) bool {
	call, isCall := expression.(*ast.CallExpr)
	if !isCall {
		return false
	}

	method, isMethod := call.Fun.(*ast.SelectorExpr)
	return isMethod && method.Sel.Name == "Error" && len(call.Args) == 0
}

func TestCutErrorsAreFound(t *testing.T) {
	for statement, want := range map[string]int{
		`strings.TrimSuffix(err.Error(), "x")`:   1,
		`strings.Contains(e.cause.Error(), "x")`: 1,
		`strings.Cut(name, "x")`:                 0,
		`print(err.Error())`:                     0,
	} {
		if got := len(cutErrors(source(t, "package p; func g() { "+statement+" }", false))); got != want {
			t.Errorf("%s: found %d, want %d", statement, got, want)
		}
	}
}
