package archtest

import (
	"go/ast"
	"go/token"
	"regexp"
	"strings"
	"testing"
)

// The head of an if or a switch may declare variables. Anything else that it did would outlast the statement, in a
// place where a reader expects only a condition.
func TestConditionsHideNoWork(t *testing.T) {
	for _, f := range loadTree(t) {
		if f.test || f.generated {
			continue
		}

		for _, position := range hiddenWork(f) {
			t.Errorf("%s: the head of an if or a switch may only declare variables; move this to a line of its own", position)
		}
	}
}

func hiddenWork(f file) (found []token.Position) {
	for node := range ast.Preorder(f.syntax) {
		var head ast.Stmt
		switch s := node.(type) {
		case *ast.IfStmt:
			head = s.Init
		case *ast.SwitchStmt:
			head = s.Init
		case *ast.TypeSwitchStmt:
			head = s.Init
		}

		assignment, ok := head.(*ast.AssignStmt)
		declares := ok && assignment.Tok == token.DEFINE
		if head != nil && !declares {
			found = append(found, f.positions.Position(head.Pos()))
		}
	}
	return found
}

func TestHiddenWorkIsFound(t *testing.T) {
	for statement, want := range map[string]int{
		"if ok {}":                       0,
		"if err := f(); err != nil {}":   0,
		"if err = f(); err != nil {}":    1,
		"if ok {} else if n++; n > 1 {}": 1,
		"switch f(); n {}":               1,
		"switch v = f(); v.(type) {}":    1,
	} {
		f := source(t, "package p; func g() { "+statement+" }", false)
		if got := len(hiddenWork(f)); got != want {
			t.Errorf("%s: found %d, want %d", statement, got, want)
		}
	}
}

var handEdit = regexp.MustCompile(`(?i)\b(add|set|raise|remove)\b.*\b(backup|bpfd|controld|edged|gwd|mountd|notifyd|runnerd)\.policy`)

// A policy file that is edited by hand differs from the cluster file, and from the other hosts.
func TestAdviceNamesThePolicyCommand(t *testing.T) {
	for _, f := range loadTree(t) {
		if f.test || f.generated {
			continue
		}

		for node := range ast.Preorder(f.syntax) {
			if literal, ok := node.(*ast.BasicLit); ok && !strings.Contains(literal.Value, "\n") && handEdit.MatchString(literal.Value) {
				t.Errorf("%s: advise `colloid cluster policy add` instead of editing the file", f.positions.Position(literal.Pos()))
			}
		}
	}
}
