package workload

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// effects maps each test that runs real binaries or whole simulated cells to the keys whose effect it observes.
var effects = map[string]string{
	"TestContainerKeysTakeEffect": "image command args env file user read_only volume workdir hostname init shm_size " +
		"tmpfs ulimit sysctl cap_add cap_drop",
	"TestProbesExecAndPreviousLogs":                "secret env_digest health update stop_signal",
	"TestPlacementKeysTakeEffect":                  "process replicas oversubscribe constraint arch priority cpu stop_grace",
	"TestLoadedModuleAndExecutableReachOtherCells": "module sha256 port capabilities",
	"TestDevicesAddressesAndSlotsDecidePlacement":  "device",
	"TestHostPathIsCreatedOnlyOnce":                "mount",
	"TestFailureNamesDroppedPrivileges":            "dropped",
	"TestMemoryAndCrashLoopsAreShown":              "mem",
	"TestCopyIntoContainersThatAreFull":            "disk",
	"TestProcessLimitStopsAForkBomb":               "pids",
	"TestServicesEndWithTheirCode":                 "restart",
	"TestJournaldDriverReachesTheJournal":          "journal",
	"TestOutputCanBeDiscarded":                     "discard_output",
	"TestComposeProjectsAndEverydayCommands":       "project",
	"TestDeterministicResultsSurviveWorkerRestart": "deterministic",
	"TestComposeBehavesLikeDocker":                 "network_mode",
	"TestSameAsDocker":                             "docker_compatible image_volumes group_add domainname dns_options unset_env",
	"TestReservationsDecidePlacement":              "reserve_cpu reserve_mem",
	"TestContainersResolveAsTheHostDoes":           "dns dns_search extra_host",
	"TestClusterNetworkServices":                   "network alias",
	"TestSafety_PinnedReplicaWaitsForItsCell":      "no_failover",
	"TestJobs_DependenciesOrderStartsAndUpdates":   "depends_on",
	"TestJobs_ScheduleRunsOncePerPeriod":           "schedule",
	"TestJobs_ScheduleFollowsItsTimeZone":          "time_zone",
	"TestJobFailsAtItsTimeout":                     "timeout",
	"TestPlacement_AvoidSeparatesWorkloads":        "avoid",
	"TestPlacement_GroupSharesACell":               "group",
	"TestVolumePartitionByPolicy":                  "failover",
	"TestVolumeShortFaultsLoseNothing":             "failover_after",
	"TestVolumeWaitsBeyondMaxLoss":                 "max_loss",
	"TestSyncVolumeLosesNoAcknowledgedWrite":       "replication",
	"TestVolumeReplicationFactor":                  "replication_factor",
	"TestEdgesShareALocalCABehindAVIP":             "ingress",
	"TestOwnProxySeesOutsiders":                    "proxy_protocol",
	"TestVIPServesClientsHostsAndContainers":       "vip",
}

// A key must either be rejected by apply or have a test of its effect.
func TestEveryKeyHasAnObservedEffect(t *testing.T) {
	var sources []byte
	for _, directory := range []string{"test/e2e", "test/sim", "meshd/cell", "runnerd", "runnerd/guest"} {
		files, _ := filepath.Glob("../../" + directory + "/*_test.go")
		for _, file := range files {
			source, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}
			sources = append(sources, source...)
		}
	}

	covered := map[string]bool{"extension": true} // opaque data of newer versions, which has no effect by definition
	covered["accepted"] = true                    // only the planner reads it

	for test, names := range effects {
		if !bytes.Contains(sources, []byte("\nfunc "+test+"(")) {
			t.Errorf("%s does not exist", test)
		}
		for key := range strings.FieldsSeq(names) {
			if covered[key] = true; keys[key].read == nil {
				t.Errorf("%s: unknown key %s", test, key)
			}
		}
	}

	for key := range keys {
		if !covered[key] {
			t.Errorf("no test observes the effect of %s: write one and add it to effects", key)
		}
	}
}
