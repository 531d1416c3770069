package cli_test

import (
	"encoding"
	"encoding/json"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"maps"
	"path"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/invopop/jsonschema"
	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/test/compat"
)

const definitionPrefix = "#/$defs/"

// jsonDescription is the schema of the documents that the commands declare.
type jsonDescription struct {
	definitions jsonschema.Definitions // those of types are capitalized, and those of commands are not
	commands    []*cobra.Command
	types       map[string]reflect.Type      // by the name of the definition
	comments    map[string]map[string]string // by package, and then by "Type" or "Type.Field"
}

// definitionOf returns the name under which the schema describes a command's output, such as "cells-ls".
func definitionOf(command *cobra.Command) string {
	return strings.Join(strings.Fields(command.CommandPath())[1:], "-")
}

// withSubcommands returns a command and all below it, including the hidden ones.
func withSubcommands(command *cobra.Command) []*cobra.Command {
	all := []*cobra.Command{command}
	for _, sub := range command.Commands() {
		all = append(all, withSubcommands(sub)...)
	}
	return all
}

func describeJSON(t *testing.T, root *cobra.Command) *jsonDescription {
	d := &jsonDescription{
		definitions: jsonschema.Definitions{}, types: map[string]reflect.Type{}, comments: map[string]map[string]string{},
	}
	reflector := &jsonschema.Reflector{
		Anonymous:                 true,
		AllowAdditionalProperties: true, // a later version may add fields
		Namer:                     d.nameOf,
		Mapper:                    textSchema,
		LookupComment:             func(of reflect.Type, field string) string { return d.commentOf(t, of, field) },
	}

	for _, command := range withSubcommands(root) {
		var choices []*jsonschema.Schema
		for _, declared := range client.DeclaredJSON(command) {
			s := reflector.Reflect(declared)
			maps.Copy(d.definitions, s.Definitions)
			s.Version, s.Definitions = "", nil

			choices = append(choices, s)
			if reflect.TypeOf(declared).Kind() == reflect.Pointer {
				choices = append(choices, &jsonschema.Schema{Type: "null"})
			}
		}
		if len(choices) == 0 {
			continue
		}

		d.commands = append(d.commands, command)
		d.definitions[definitionOf(command)] = &jsonschema.Schema{AnyOf: choices}
		if len(choices) == 1 {
			d.definitions[definitionOf(command)] = choices[0]
		}
	}

	for name, s := range d.definitions {
		if s.Properties != nil {
			allowNullFields(s, d.types[name])
		}
	}

	d.markUnstable(t)
	return d
}

const unstableNote = "Can change before 1.0."

// The JSON of Wasm, VIPs and the control plane is exempt from the promises in docs/reference/compatibility.md.
var (
	unstableCommands = []string{"wasm", "network-vips", "cluster-control", "cluster-audit-log"} // prefixes of definitions
	unstableTypes    = []string{
		"WasmOutcome", "VipsDocument", "VIPInfo", "VIPPort", "VIPCell", "BGPSession",
		"ControlStatus", "ControlMember", "BundleStatus", "OutboxStatus",
	}
)

// markUnstable adds unstableNote to the descriptions of the commands, types and fields that can change.
func (d *jsonDescription) markUnstable(t *testing.T) {
	mark := func(s *jsonschema.Schema) {
		if s == nil {
			t.Fatal("a type or field that is listed as unstable no longer exists")
		}
		s.Description = strings.TrimSpace(unstableNote + " " + s.Description)
	}

	for _, command := range d.commands {
		name := definitionOf(command)
		if slices.ContainsFunc(unstableCommands, func(prefix string) bool { return strings.HasPrefix(name, prefix) }) {
			mark(d.definitions[name])
		}
	}
	for _, name := range unstableTypes {
		mark(d.definitions[name])
	}
	for _, field := range compat.UnstableStatusFields {
		mark(d.definitions["Status"].Properties.Value(field))
	}
}

// nameOf names the definition of a type. If another type has its name already, the package tells them apart.
func (d *jsonDescription) nameOf(of reflect.Type) string {
	if of.PkgPath() == "" {
		return ""
	}

	capitalize := func(word string) string { return strings.ToUpper(word[:1]) + word[1:] }
	name := capitalize(of.Name())
	if other, isTaken := d.types[name]; isTaken && other != of {
		name = capitalize(path.Base(of.PkgPath())) + name
	}

	d.types[name] = of
	return name
}

// textSchema describes the types that encoding/json writes as strings, such as keys and addresses.
func textSchema(of reflect.Type) *jsonschema.Schema {
	if of == reflect.TypeFor[time.Time]() || !of.Implements(reflect.TypeFor[encoding.TextMarshaler]()) {
		return nil
	}
	return &jsonschema.Schema{Type: "string"}
}

// commentOf returns the comment of a field, or of the type itself. The library's own reader skips unexported types.
func (d *jsonDescription) commentOf(t *testing.T, of reflect.Type, field string) string {
	directory, isOurs := strings.CutPrefix(of.PkgPath(), "colloid.net/")
	if !isOurs {
		return ""
	}

	if d.comments[directory] == nil {
		d.comments[directory] = readTypeComments(t, filepath.Join("..", directory))
	}
	return d.comments[directory][strings.TrimSuffix(of.Name()+"."+field, ".")]
}

func readTypeComments(t *testing.T, directory string) map[string]string {
	comments := map[string]string{}
	paths, _ := filepath.Glob(filepath.Join(directory, "*.go")) // the pattern is valid
	for _, name := range paths {
		if strings.HasSuffix(name, "_test.go") {
			continue
		}

		file, err := parser.ParseFile(token.NewFileSet(), name, nil, parser.ParseComments)
		if err != nil {
			t.Fatal(err)
		}

		for _, declaration := range file.Decls {
			if general, isGeneral := declaration.(*ast.GenDecl); isGeneral && general.Tok == token.TYPE {
				addTypeComments(comments, general)
			}
		}
	}
	return comments
}

func addTypeComments(comments map[string]string, declaration *ast.GenDecl) {
	oneLine := func(first, second *ast.CommentGroup) string {
		return strings.Join(strings.Fields(first.Text()+" "+second.Text()), " ")
	}

	for _, spec := range declaration.Specs {
		named := spec.(*ast.TypeSpec)
		comments[named.Name.Name] = oneLine(declaration.Doc, named.Doc)

		structure, isStruct := named.Type.(*ast.StructType)
		if !isStruct {
			continue
		}
		for _, field := range structure.Fields.List {
			for _, name := range field.Names {
				comments[named.Name.Name+"."+name.Name] = oneLine(field.Doc, field.Comment)
			}
		}
	}
}

// allowNullFields corrects the schema of a struct. The library ignores that encoding/json writes a nil slice, map or
// pointer as null, unless the field is omitted.
func allowNullFields(s *jsonschema.Schema, of reflect.Type) {
	for _, field := range reflect.VisibleFields(of) {
		name, _, _ := strings.Cut(field.Tag.Get("json"), ",")
		property, isPresent := s.Properties.Get(name)
		if !isPresent {
			continue
		}

		if field.Type.Kind() == reflect.Map && property.AdditionalProperties != nil {
			property.AdditionalProperties = allowNull(property.AdditionalProperties, field.Type.Elem())
		}
		if slices.Contains(s.Required, name) {
			s.Properties.Set(name, allowNull(property, field.Type))
		}
	}
}

func allowNull(s *jsonschema.Schema, of reflect.Type) *jsonschema.Schema {
	if !slices.Contains([]reflect.Kind{reflect.Slice, reflect.Map, reflect.Pointer}, of.Kind()) {
		return s
	}

	nullable := &jsonschema.Schema{AnyOf: []*jsonschema.Schema{s, {Type: "null"}}, Description: s.Description}
	s.Description = ""
	return nullable
}

func (d *jsonDescription) schemaText(t *testing.T) string {
	text, err := json.MarshalIndent(&jsonschema.Schema{
		Version:     jsonschema.Version,
		Title:       "The output of colloid -o json",
		Description: "Validate against the definition of the command, such as #/$defs/apply or #/$defs/cells-ls.",
		Definitions: d.definitions,
	}, "", "  ")
	if err != nil {
		t.Fatal(err)
	}
	return string(text) + "\n"
}

const jsonIntroduction = "# JSON output\n\nThis page is generated from the Go types by `make docs`. Do not edit it.\n\n" +
	"The output of `-o json` is Colloid's API; there is no HTTP API. [cli.schema.json](cli.schema.json) is its JSON Schema, with\n" +
	"a definition for each command, such as `#/$defs/apply` or `#/$defs/cells-ls`. Later versions add fields and values, so ignore\n" +
	"those that you do not know.\n\n" +
	"The JSON of Wasm, virtual IPs and the control plane [can change before 1.0](compatibility.md#before-10), and is marked below.\n\n" +
	"```sh\ncolloid apply --wait -o json | jq -r '.routes[]?.url'\n```\n\n" +
	"* Standard output has one document. Progress, warnings and errors go to standard error.\n" +
	"* Check the [exit status](cli.md#colloid-help-exit-codes) first. A command that prints a `Result` does so even if it\n" +
	"  fails, unless its flags are invalid or it is interrupted. Any other may then print nothing.\n" +
	"* `apply` prints a `Plan` with `--dry-run`, `status` a list when it is given names, and `cells label` a\n" +
	"  `Result` when it changes labels.\n" +
	"* `events` and `status --watch` print one document on each line.\n" +
	"* An optional field is left out when it is empty, zero or false. For a deploy key, the fields that it may not see are empty.\n" +
	"* Commands that pass data on, such as `logs`, `exec` and `volumes export`, have no JSON.\n"

// page returns the reference in Markdown.
func (d *jsonDescription) page() string {
	var page strings.Builder
	page.WriteString(jsonIntroduction + "\n## Commands\n\nThe schema describes the fields of each type.\n\n| Command | Output |\n|---|---|\n")
	for _, command := range d.commands {
		s := d.definitions[definitionOf(command)]
		result := d.describeType(s)
		if s.Description != "" {
			result += ". " + s.Description
		}
		fmt.Fprintf(&page, "| `%s` | %s |\n", command.CommandPath(), result)
	}

	return page.String()
}

func (d *jsonDescription) describeType(s *jsonschema.Schema) string {
	name, isReference := strings.CutPrefix(s.Ref, definitionPrefix)
	switch {
	case isReference && d.definitions[name].Properties != nil:
		return "`" + name + "`"
	case isReference:
		return d.describeType(d.definitions[name])
	case s.AnyOf != nil:
		var choices []string
		for _, choice := range s.AnyOf {
			choices = append(choices, d.describeType(choice))
		}
		return strings.Join(choices, " or ")
	case s.Items != nil:
		return "list of " + d.describeType(s.Items)
	case s.AdditionalProperties != nil:
		return "map of " + d.describeType(s.AdditionalProperties)
	case s.Format == "date-time":
		return "time (RFC 3339)"
	case s.ContentEncoding != "":
		return s.ContentEncoding + " string"
	case s.Type == "":
		return "any"
	}
	return s.Type
}
