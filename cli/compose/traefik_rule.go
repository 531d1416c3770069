package compose

import (
	"errors"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// site is a host name with an optional path. The path has no trailing slash.
type site struct{ host, path string }

func (s site) String() string { return s.host + s.path }

// ruleSizeMax bounds the number of sites that a rule can yield.
const ruleSizeMax = 4096

var (
	hostForm = regexp.MustCompile(`^\w[\w.-]*$`)
	pathForm = regexp.MustCompile(`^/[\w./~@+-]*$`)

	errRule = errors.New("only Host and PathPrefix with literal values can be converted, and each alternative needs one Host")
)

// parseTraefikRule returns the sites that a rule such as "Host(`a.example`) && (PathPrefix(`/api`) || PathPrefix(`/ws`))"
// matches. Traefik's rules have the syntax of Go's expressions.
func parseTraefikRule(rule string) ([]site, error) {
	if len(rule) > ruleSizeMax {
		return nil, fmt.Errorf("the rule is longer than %d bytes", ruleSizeMax)
	}

	expression, err := parser.ParseExpr(rule)
	if err != nil {
		return nil, errRule
	}

	sites := sitesOf(expression)
	if len(sites) == 0 || slices.ContainsFunc(sites, func(s site) bool { return s.host == "" }) {
		return nil, errRule
	}
	for i := range sites {
		sites[i].path = strings.TrimSuffix(sites[i].path, "/")
	}
	return sites, nil
}

// sitesOf returns the alternatives of an expression, which may still lack a host. It returns nil if any part is not supported.
func sitesOf(expression ast.Expr) []site {
	switch e := ast.Unparen(expression).(type) {
	case *ast.CallExpr:
		return sitesOfMatcher(e)
	case *ast.BinaryExpr:
		left, right := sitesOf(e.X), sitesOf(e.Y)
		if e.Op == token.LAND {
			return intersect(left, right)
		}
		if e.Op == token.LOR && left != nil && right != nil {
			return append(left, right...)
		}
	}
	return nil
}

func intersect(left, right []site) (both []site) {
	for _, a := range left {
		for _, b := range right {
			if (a.host != "" && b.host != "") || (a.path != "" && b.path != "") {
				return nil
			}
			both = append(both, site{a.host + b.host, a.path + b.path})
		}
	}
	return both
}

func sitesOfMatcher(call *ast.CallExpr) (sites []site) {
	name, isName := call.Fun.(*ast.Ident)
	for _, argument := range call.Args {
		literal, isLiteral := argument.(*ast.BasicLit)
		if !isName || !isLiteral {
			return nil
		}

		value, _ := strconv.Unquote(literal.Value) // "" has neither form
		switch {
		case name.Name == "Host" && hostForm.MatchString(value):
			sites = append(sites, site{host: strings.ToLower(value)})
		case name.Name == "PathPrefix" && pathForm.MatchString(value):
			sites = append(sites, site{path: value})
		default:
			return nil
		}
	}
	return sites
}
