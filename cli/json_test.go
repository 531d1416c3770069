package cli_test

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"

	"github.com/invopop/jsonschema"
	validator "github.com/santhosh-tekuri/jsonschema/v6"

	"colloid.net/cli"
	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/ipc/api"
	"colloid.net/test/clitest"
)

// newOutputCheck returns a function that validates the output of a command line. Unlike the published schema, it rejects
// fields that are not described.
func newOutputCheck(t *testing.T) func(line string, r clitest.Result) {
	root := cli.Commands()
	described := describeJSON(t, root)
	for _, s := range described.definitions {
		if s.Properties != nil {
			s.AdditionalProperties = jsonschema.FalseSchema
		}
	}

	const location = "file:///cli.schema.json"
	compiler := validator.NewCompiler()
	schema, err := validator.UnmarshalJSON(strings.NewReader(described.schemaText(t)))
	if err != nil {
		t.Fatal(err)
	}
	if err := compiler.AddResource(location, schema); err != nil {
		t.Fatal(err)
	}

	return func(line string, r clitest.Result) {
		t.Helper()
		command, _, err := root.Find(strings.Fields(line))
		if err != nil {
			t.Fatal(err)
		}

		compiled, err := compiler.Compile(location + definitionPrefix + definitionOf(command))
		if err != nil {
			t.Fatalf("%s: %v", line, err)
		}

		printed, err := validator.UnmarshalJSON(strings.NewReader(r.Output))
		if err == nil {
			err = compiled.Validate(printed)
		}
		if err != nil {
			t.Errorf("%s: %v\noutput %q, errors %q", line, err, r.Output, r.Errors)
		}
	}
}

func TestJSONIsDeclaredByEveryCommand(t *testing.T) {
	for _, command := range below(cli.Commands()) {
		hasJSON := client.DeclaredJSON(command) != nil
		if !command.HasSubCommands() && hasJSON == client.PropertiesOf(command).Streams {
			t.Errorf("%s must either declare JSON or stream", command.CommandPath())
		}
	}
}

func TestJSONMatchesTheSchema(t *testing.T) {
	check := newOutputCheck(t)
	d := clitest.New(t)
	d.Status = d.SampleStatus()
	variables := map[string]string{"HOME": t.TempDir()}

	for _, line := range []string{
		"trust operator keygen", "trust operator show", "version", "contexts", "status", "status api", "ps", "events",
		"explain spread.api", "get web", "releases status spread.api", "cell", "cells ls", "cells label " + clitest.LocalCell, "volume", "volumes list",
		"volumes df", "images ls", "network check", "network ingress", "network vips", "cluster token", "cluster token --generate",
		"cluster token create", "cluster token ls", "apply -f - --dry-run", "delete missing",
	} {
		check(line, d.RunWith(clitest.Web2, variables, strings.Fields(line+" -o json")...))
	}

	for _, line := range []string{
		"apply -f - --force", "scale web=3", "stop web", "start web", "restart web", "delete web",
		"cells label " + clitest.LocalCell + " zone=a", "cells uncordon " + clitest.LocalCell, "cluster lock", "cluster token rotate",
	} {
		printed := d.RunWith(clitest.Web2, variables, strings.Fields(line+" -o json")...)
		check(line, printed)
		if got := resultOf(t, printed); got.ExitStatus == exit.OK && len(got.Objects) == 0 {
			t.Errorf("%s lists no object", line)
		}
	}
}

func TestJSONOfEachEffectHasACommand(t *testing.T) {
	for _, command := range below(cli.Commands()) {
		switch effect := client.PropertiesOf(command).Effect; {
		case effect == nil:
		case !slices.ContainsFunc(client.DeclaredJSON(command), isResult):
			t.Errorf("%s has an effect, but prints no result", command.CommandPath())
		case effect.Name == "" && command.ValidateArgs(nil) == nil:
			t.Errorf("%s need not have the argument that names its object", command.CommandPath())
		}
	}
}

func isResult(document any) bool {
	_, is := document.(client.Result)
	return is
}

func resultOf(t *testing.T, r clitest.Result) (printed client.Result) {
	t.Helper()
	if err := json.Unmarshal([]byte(r.Output), &printed); err != nil || printed.ExitStatus != r.Exit {
		t.Fatalf("exit %d, output %q, errors %q: %v", r.Exit, r.Output, r.Errors, err)
	}
	return printed
}

func TestJSONOfApplyHasTheReleaseAndItsURLs(t *testing.T) {
	const text = "spread web {\n  image example.org/web:1\n  ingress shop.example.com port=80\n}\n"
	d := clitest.New(t)
	d.Status.Ingress = &api.Ingress{Edges: []api.Edge{{Cell: clitest.LocalCell, Up: true, HTTPS: []string{":8443"}}}}
	wantRoutes := []client.RouteURL{{Workload: "web", URL: "https://shop.example.com:8443"}}

	for _, want := range []string{"created", "unchanged"} {
		got := resultOf(t, d.Run(text, "apply", "-f", "-", "-o", "json"))
		if !slices.Equal(got.Objects, []client.Object{{Kind: client.KindWorkload, Name: "web", Result: want}}) {
			t.Fatalf("want web %s, got %+v", want, got)
		}

		release := client.ProjectRelease{Project: "web", Number: 1, ID: d.Releases[0].ID, IsNew: want == "created"}
		if !slices.Equal(got.Releases, []client.ProjectRelease{release}) || !slices.Equal(got.Routes, wantRoutes) {
			t.Errorf("want %+v and %+v, got %+v", release, wantRoutes, got)
		}

		d.Status.Workloads = []api.WorkloadStatus{{Key: "spread.web", Replicas: 1}} // as a cell would now report
	}
}

func TestJSONOfAFailureClaimsNoChange(t *testing.T) {
	d := clitest.New(t)
	d.Refuse[api.CodeSignedWrite] = clitest.Refusal(api.ErrorInvalid, "no room")

	got := resultOf(t, d.Run(clitest.Web2, "apply", "-f", "-", "-o", "json"))
	if got.ExitStatus == exit.OK || !strings.Contains(got.Error, "no room") || len(got.Objects)+len(got.Releases) > 0 {
		t.Errorf("got %+v", got)
	}
}
