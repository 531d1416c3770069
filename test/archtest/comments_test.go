package archtest

import (
	"go/ast"
	"go/parser"
	"go/token"
	"slices"
	"strings"
	"testing"
)

// undocumented lists exported names without a doc comment, as "file name". It may only shrink.
var undocumented = []string{}

// One comment may cover a group of constants. Methods of well-known interfaces need none.
func TestExportedNamesHaveComments(t *testing.T) {
	var found []string
	for _, f := range loadTree(t) {
		if f.test || f.generated || f.syntax.Name.Name == "main" {
			continue
		}
		for _, declaration := range f.syntax.Decls {
			for _, name := range uncommented(declaration) {
				found = append(found, f.path+" "+name)
			}
		}
	}

	for _, name := range found {
		if !slices.Contains(undocumented, name) {
			t.Errorf("%s is exported and has no doc comment", name)
		}
	}

	for _, name := range undocumented {
		if !slices.Contains(found, name) {
			t.Errorf("undocumented: %s is not needed any more", name)
		}
	}
}

// uncommented returns the exported names in a declaration that have no doc comment.
func uncommented(declaration ast.Decl) []string {
	switch d := declaration.(type) {
	case *ast.FuncDecl:
		if d.Doc == nil && d.Name.IsExported() && !needsNoComment(d) {
			return []string{receiver(d) + d.Name.Name}
		}
	case *ast.GenDecl:
		if d.Tok == token.IMPORT {
			return nil
		}
		return uncommentedGroup(d)
	}

	return nil
}

func uncommentedGroup(d *ast.GenDecl) (names []string) {
	for _, spec := range d.Specs {
		switch s := spec.(type) {
		case *ast.TypeSpec:
			if s.Name.IsExported() && s.Doc == nil && s.Comment == nil && (d.Doc == nil || d.Lparen.IsValid()) {
				names = append(names, s.Name.Name)
			}
		case *ast.ValueSpec:
			if s.Doc != nil || s.Comment != nil || d.Doc != nil {
				continue
			}
			for _, name := range s.Names {
				if name.IsExported() {
					names = append(names, name.Name)
				}
			}
		}
	}

	return names
}

// needsNoComment reports whether d implements a well-known interface or is unreachable from other packages.
func needsNoComment(d *ast.FuncDecl) bool {
	wellKnown := []string{"String", "Error", "Unwrap", "Is", "Read", "Write", "Close", "Len", "Less", "Swap", "Push", "Pop"}
	if d.Recv == nil {
		return false
	}
	return slices.Contains(wellKnown, d.Name.Name) || !ast.IsExported(strings.TrimSuffix(receiver(d), "."))
}

func receiver(d *ast.FuncDecl) string {
	if d.Recv == nil {
		return ""
	}

	kind := d.Recv.List[0].Type
	for {
		switch k := kind.(type) {
		case *ast.StarExpr:
			kind = k.X
		case *ast.IndexExpr:
			kind = k.X
		case *ast.IndexListExpr:
			kind = k.X
		case *ast.Ident:
			return k.Name + "."
		default:
			return ""
		}
	}
}

func TestUncommentedNamesAreFound(t *testing.T) {
	source := `package p
type A struct{}
// B is.
type B struct{}
func (a A) Do() {}
func (a *A) String() string { return "" }
func (b hidden) Do() {}
const ( C = 1; D = 2 // units
)
// Both.
var ( E = 1; F = 2 )
func Free[T any]() {}
`

	syntax, err := parser.ParseFile(token.NewFileSet(), "p.go", source, parser.ParseComments)
	if err != nil {
		t.Fatal(err)
	}

	var found []string
	for _, declaration := range syntax.Decls {
		found = append(found, uncommented(declaration)...)
	}

	if want := []string{"A", "A.Do", "C", "Free"}; !slices.Equal(found, want) {
		t.Errorf("found %v, want %v", found, want)
	}
}
