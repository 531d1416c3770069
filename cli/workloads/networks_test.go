package workloads

import (
	"slices"
	"strings"
	"testing"

	"colloid.net/internal/workload"
)

func TestProjectsThatShareANetworkAreFound(t *testing.T) {
	database := func(project, network string) *workload.Spec {
		return &workload.Spec{Runtime: workload.RuntimeOCI, Project: project, Networks: []string{network}, Aliases: []workload.Alias{{Name: "db"}}}
	}
	apply := func(project, network string) []Step {
		return []Step{{Desired: Desired{Key: "stateful." + project + "-db", Spec: database(project, network)}}}
	}
	stored := map[string]*workload.Spec{"stateful.shop-db": database("shop", "shopnet")}

	warnings := sharedNames(stored, apply("copy", "shopnet"))
	if len(warnings) != 1 || !strings.HasPrefix(warnings[0], "copy and shop both answer to db on the network shopnet.") {
		t.Errorf("the warnings are %q", warnings)
	}
	if got := networksSharedWith("shop", stored, apply("copy", "shopnet")); !slices.Equal(got, []string{"shopnet"}) {
		t.Errorf("the copy shares %q", got)
	}

	apart := apply("copy", "copy-default")
	needless := slices.Concat(sharedNames(stored, apart), networksSharedWith("shop", stored, apart), sharedNames(stored, apply("shop", "shopnet")))
	if len(needless) > 0 {
		t.Errorf("got %q, although nothing is shared", needless)
	}
}
