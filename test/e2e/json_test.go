package e2e

import (
	"encoding/json"
	"os"
	"strings"

	"github.com/santhosh-tekuri/jsonschema/v6"
)

// jsonCall is a command, and its arguments for the shell.
type jsonCall struct{ command, arguments string }

// compileSchema loads the published schema, and makes it reject the fields that it does not describe.
func (p pipeline) compileSchema(command string) *jsonschema.Schema {
	text, err := os.ReadFile("../../docs/reference/cli.schema.json")
	p.check(err)

	var document map[string]any
	p.check(json.Unmarshal(text, &document))
	for _, value := range document["$defs"].(map[string]any) {
		if definition := value.(map[string]any); definition["properties"] != nil {
			definition["additionalProperties"] = false
		}
	}

	const location = "file:///cli.schema.json"
	compiler := jsonschema.NewCompiler()
	p.check(compiler.AddResource(location, document))
	schema, err := compiler.Compile(location + "#/$defs/" + strings.ReplaceAll(command, " ", "-"))
	p.check(err)
	return schema
}

// printedBy returns the JSON of a command, after checking that it is one document of the command's schema.
func (p pipeline) printedBy(call jsonCall) (document any) {
	p.t.Helper()
	output := p.shell("colloid " + call.command + " -o json " + call.arguments + " 2>errors || true")

	err := json.Unmarshal([]byte(output), &document)
	if err == nil {
		err = p.compileSchema(call.command).Validate(document)
	}
	if err != nil {
		p.t.Errorf("%v: %v\n%s%s", call, err, output, p.shell("cat errors"))
	}
	return document
}

func (p pipeline) checkJSON() {
	for _, call := range []jsonCall{
		{"status", ""}, {"status", "shop"}, {"ps", ""}, {"top", ""}, {"get", "shop-web"}, {"explain", "shop-web"},
		{"releases", "shop"}, {"releases status", "shop-web"}, {"up", "--dry-run -f repository/compose.yaml"}, {"events", "| tail -n 1"},
		{"cells ls", ""}, {"images ls", ""}, {"volumes ls", ""}, {"volumes df", ""}, {"volumes history", "shop-web"},
		{"network check", ""}, {"network ingress", ""}, {"network vips", ""}, {"trust show", ""}, {"trust operator show", ""},
		{"cluster diff", ""}, {"cluster policy show", "edged"}, {"cluster rebalance", "--dry-run"}, {"cluster token create", ""},
		{"cluster token ls", ""}, {"context ls", ""}, {"version", ""},
	} {
		p.printedBy(call)
	}

	for _, call := range []jsonCall{
		{"volumes snapshot", "staging-web"}, {"stop", "staging-web"}, {"start", "staging-web"}, {"trust freeze", ""}, {"trust unfreeze", ""},
		{"cells label", "host1 zone=a"}, {"cluster policy add", "edged 'access_log true'"}, {"trust rm", "previews"},
		{"delete", "-p staging --volumes --yes"},
	} {
		result, _ := p.printedBy(call).(map[string]any)
		if objects, _ := result["objects"].([]any); len(objects) == 0 || result["exit_status"] != 0.0 {
			p.t.Errorf("%v: want a success with its objects, got %v", call, result)
		}
	}
}
