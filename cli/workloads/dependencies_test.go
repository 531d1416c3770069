package workloads

import (
	"testing"

	"colloid.net/cli/client"
	"colloid.net/internal/workload"
)

func TestUpdateAwaitsEveryDependencyThatIsWrittenWithIt(t *testing.T) {
	for result, isAwaited := range map[applyResult]bool{created: true, updated: true, retried: true, unchanged: false} {
		blocks, err := workload.Parse("test", []byte("spread api { process /a }\nspread web { process /a; depends_on api }"))
		if err != nil {
			t.Fatal(err)
		}

		held := new(client.Stored)
		held.Digest = "00000000000000aa"
		steps := []step{
			{desired: desired{key: "spread.api", spec: blocks[0].Spec}, applyResult: result, held: held},
			{desired: desired{key: "spread.web", spec: blocks[1].Spec}, applyResult: updated},
		}
		awaitDependencies(steps)

		if d := steps[1].spec.DependsOn[0]; (d.Outdated != 0) != isAwaited {
			t.Errorf("%s: got %+v", result, d)
		}
	}
}
