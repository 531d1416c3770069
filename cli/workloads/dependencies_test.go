package workloads

import (
	"testing"

	"colloid.net/cli/client"
	"colloid.net/internal/workload"
)

func TestUpdateAwaitsEveryDependencyThatIsWrittenWithIt(t *testing.T) {
	for result, isAwaited := range map[applyResult]bool{Created: true, Updated: true, retried: true, Unchanged: false} {
		blocks, err := workload.Parse("test", []byte("spread api { process /a }\nspread web { process /a; depends_on api }"))
		if err != nil {
			t.Fatal(err)
		}

		held := new(client.Stored)
		held.Digest = "00000000000000aa"
		steps := []Step{
			{Desired: Desired{Key: "spread.api", Spec: blocks[0].Spec}, ApplyResult: result, held: held},
			{Desired: Desired{Key: "spread.web", Spec: blocks[1].Spec}, ApplyResult: Updated},
		}
		awaitDependencies(steps)

		if d := steps[1].Spec.DependsOn[0]; (d.Outdated != 0) != isAwaited {
			t.Errorf("%s: got %+v", result, d)
		}
	}
}
