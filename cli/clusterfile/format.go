package clusterfile

import (
	"cmp"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"colloid.net/internal/workload/syntax"
)

const header = "# Keep this file in version control. After an edit, run `colloid cluster diff` and `colloid cluster apply`."

// commentPattern matches a line up to a # that starts a word outside quotes, and captures the comment.
var commentPattern = regexp.MustCompile(`^(?:(?:[^"]|"(?:\\.|[^"\\])*")*?[\s;{}])??(#.*)`)

// pathOf identifies a statement by its blocks and its text before any brace. The path "" is the end of the file.
func pathOf(parent, statement string) string {
	head, _, _ := strings.Cut(statement, " {")
	keyword, _, _ := strings.Cut(head, " ")
	if slices.Contains(single, keyword) { // its comment outlasts its value
		head = keyword
	}
	return parent + "\n" + head
}

// commentsOf assigns each comment to the statement on its line, or else to the next one.
func commentsOf(tree []syntax.Statement, text string) map[string][]string {
	paths := map[int]string{}
	notePaths(paths, "", tree, false)

	comments := map[string][]string{}
	var pending []string
	for i, line := range strings.Split(text, "\n") {
		match := commentPattern.FindStringSubmatch(strings.TrimSpace(line))
		if match != nil && match[1] != header {
			pending = append(pending, match[1])
		}

		path, found := paths[i+1]
		if found {
			comments[path] = append(comments[path], pending...)
			pending = nil
		}
	}

	comments[""] = pending
	return comments
}

// notePaths records the path of the first statement on each line.
func notePaths(paths map[int]string, parent string, block []syntax.Statement, isPolicy bool) {
	for _, s := range block {
		path := pathOf(parent, Canonical(s))
		paths[s.Line] = cmp.Or(paths[s.Line], path)
		if !isPolicy {
			notePaths(paths, path, s.Body, s.Name == "policy")
			continue
		}

		// A statement of a policy is written on one line, so it takes the comments in its block.
		eachStatement(&s, func(inner *syntax.Statement) { paths[inner.Line] = cmp.Or(paths[inner.Line], path) })
	}
}

// printer writes statements with their comments.
type printer struct {
	strings.Builder
	comments map[string][]string
	parent   string // the path of the open block
}

func (p *printer) line(format string, arguments ...any) {
	text := fmt.Sprintf(format, arguments...)
	path := pathOf(p.parent, text)
	indent := strings.Repeat("  ", strings.Count(p.parent, "\n"))
	for _, comment := range p.comments[path] {
		p.WriteString(indent + comment + "\n")
	}

	delete(p.comments, path)
	p.WriteString(indent + text + "\n")
}

// optional writes a statement unless its value is empty.
func (p *printer) optional(keyword, value string) {
	if value != "" {
		p.line("%s %s", keyword, value)
	}
}

func (p *printer) block(head string, body func()) {
	outer := p.parent
	if outer == "" {
		p.WriteString("\n")
	}

	p.line("%s {", head)
	p.parent = pathOf(outer, head)
	body()
	p.parent = outer
	p.line("}")
}

// String returns the text of the file in a fixed order and layout. A comment stays with its statement.
func (f *File) String() string {
	p := &printer{comments: maps.Clone(f.comments)}
	p.line("%s", header)
	p.optional("cluster", f.Cluster)
	if !f.Root.IsZero() {
		p.line("root %v", f.Root)
	}
	if f.Revision.Number > 0 {
		p.line("revision %d %s", f.Revision.Number, f.Revision.Tag)
	}
	p.optional("restoring", f.Restoring)
	for _, name := range slices.Sorted(maps.Keys(f.Removed)) {
		p.line("removed %s %v", name, f.Removed[name])
	}

	for _, h := range f.Hosts {
		p.block("host "+h.Destination.String(), func() { p.host(h) })
	}
	for _, o := range f.Operators {
		p.block(fmt.Sprintf("operator %s %v", o.Name, o.Key), func() { p.operator(o) })
	}
	p.policy(f.Policy)

	for _, comment := range f.comments[""] {
		p.line("%s", comment)
	}
	return p.String()
}

func (p *printer) host(h *Host) {
	p.optional("cell", h.Cell)
	for _, name := range slices.Sorted(maps.Keys(h.Labels)) {
		p.line("label %s", syntax.Quote(name+"="+h.Labels[name]))
	}
	for _, setting := range h.Without {
		p.line("without %s %s", setting.Policy, setting.Keyword)
	}
	p.policy(h.Policy)
}

func (p *printer) operator(o Operator) {
	p.optional("role", o.Role)
	printEach(p, "prefix", o.Prefixes)
	printEach(p, "host", o.Hosts)
	printEach(p, "port", o.Ports)
	if o.Proxy {
		p.line("proxy true")
	}
	printEach(p, "vip", o.VIPs)
	printEach(p, "copy", o.Copies)
	printEach(p, "rehearse", o.Rehearses)
	p.optional("max_memory", o.MaxMemory.String())
	p.optional("max_volume_size", o.MaxVolumeSize.String())
	p.optional("ssh_key", o.SSHKey)
}

func printEach[T any](p *printer, keyword string, values []T) {
	for _, value := range values {
		p.line("%s %s", keyword, syntax.Quote(fmt.Sprint(value)))
	}
}

func (p *printer) policy(policy Policy) {
	for _, name := range PolicyNames {
		if len(policy[name]) == 0 {
			continue
		}

		p.block("policy "+name, func() {
			for _, statement := range policy[name] {
				p.line("%s", statement)
			}
		})
	}
}
