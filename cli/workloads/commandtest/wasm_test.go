package commandtest

import (
	"strings"
	"testing"

	"colloid.net/cli/exit"
	"colloid.net/ipc/api"
	"colloid.net/test/clitest"
)

// The fake daemon echoes the arguments, joined by commas.
func TestWasmInvokeSendsTheCallAndPrintsTheOutput(t *testing.T) {
	d := clitest.New(t)
	for _, c := range []struct{ arguments, output string }{
		{"wasm invoke thumbs a b", "thumbs colloid_invoke 1000 0: a,b\n"},
		{"wasm invoke --function add --timeout 2s wasm.thumbs 2 -3", "wasm.thumbs add 2000 0: 2,-3\n"},
		{"wasm invoke --clock 7 thumbs", "thumbs colloid_invoke 1000 7: \n"},
		{"wasm invoke -o hex thumbs", "7468756d627320636f6c6c6f69645f696e766f6b65203130303020303a20\n"},
	} {
		out, errors, code := d.Words(strings.Fields(c.arguments)...)
		if code != exit.OK || out != c.output {
			t.Errorf("%s: exit %d, %q, %q", c.arguments, code, out, errors)
		}
	}

	out, _, code := d.Words("wasm", "invoke", "-o", "json", "thumbs", "x")
	for _, want := range []string{`"status": 0`, `"output": "thumbs colloid_invoke 1000 0: x"`, `"milliseconds": 1.5`} {
		if code != exit.OK || !strings.Contains(out, want) {
			t.Errorf("exit %d, %s lacks %s", code, out, want)
		}
	}
}

func TestWasmInvokeErrors(t *testing.T) {
	d := clitest.New(t)
	for _, c := range []struct {
		arguments string
		exit      int
		message   string
	}{
		{"wasm invoke", exit.Usage, "got 0 arguments; usage: colloid wasm invoke NAME [ARGUMENT ...]"},
		{"wasm invoke -o text thumbs", exit.Usage, "use raw, hex or json"},
		{"wasm invoke --timeout 2h thumbs", exit.Usage, "expected 1ms to 1m0s"},
		{"wasm invoke --function " + strings.Repeat("f", 129) + " thumbs", exit.Usage, "function name of 129 bytes"},
		{"wasm invoke fail x", exit.Failed, "the function returned status 3"},
	} {
		_, errors, code := d.Words(strings.Fields(c.arguments)...)
		if code != c.exit || !strings.Contains(errors, c.message) {
			t.Errorf("%s: exit %d, %q", c.arguments, code, errors)
		}
	}

	d.Refuse[api.CodeWasmInvoke] = clitest.Refusal(api.ErrorDeadline, "thumbs: spin took longer than its deadline of 1000 ms")
	if _, errors, code := d.Words("wasm", "invoke", "thumbs"); code != exit.Failed ||
		!strings.Contains(errors, "took longer than its deadline of 1000 ms: increase --timeout") {
		t.Errorf("exit %d, %q", code, errors)
	}

	d.Refuse[api.CodeWasmInvoke] = clitest.Refusal(api.ErrorNotFound, "thumbs has no instance that can be invoked")
	if _, errors, code := d.Words("wasm", "invoke", "thumbs"); code != exit.Failed ||
		!strings.Contains(errors, "has no instance that can be invoked") {
		t.Errorf("exit %d, %q", code, errors)
	}
}
