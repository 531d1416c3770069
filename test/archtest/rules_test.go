package archtest

import (
	"regexp"
	"strings"
)

const module = "colloid.net/"

// layers orders the packages: a package may import only from earlier lines. A path includes its subpackages, which may
// import each other, and the longest matching path wins. Every package must be listed.
var layers = [][]string{
	{"internal/ratelimit", "internal/notice", "internal/hostnet/resolvconf", "cli/client/paths", "cli/client/ssh", "cli/workloads/builder"},
	{"internal/safepath", "internal/canonjson"},
	{"internal/audit", "internal/service"},
	{"internal/policyfile"},
	{"internal/hostnet/nft", "internal/hostnet/sysctl", "ipc/bpfpb", "ipc/gwpb", "ipc/vippool", "ipc/clusternet"},
	{"internal/hostnet/dnat", "internal/hostnet", "internal/hostnet/firewalls"},
	{"ipc/unixsock", "internal/testenv", "test/compat"},
	{"internal/version", "internal/workload/syntax", "ipc/api", "ipc/runnerpb", "ipc/launch", "ipc/packet", "ipc/invoke", "ipc/grant", "ipc/attach"},
	{"internal/workload", "ipc/ring", "ipc/operator"},
	{"internal/helper", "cli/client/relay", "internal/trust"},
	{"internal/trust/trustfile", "internal/trust/keytls", "internal/control/ledger"},
	{"internal/control/protocol"},
	{"internal/control/fsm"},
	{"ipc/fence", "ipc/volumepb", "ipc/blockpb", "volumed/holder"},
	{"internal/policyfile/edge"},
	{"meshd/clock"},
	{"meshd/mesh/wire"},
	{"meshd/store/schema"},
	{"meshd/store/crdt", "meshd/mesh/seal"},
	{"meshd/mesh/identity"},
	{"meshd/mesh/overlay", "meshd/mesh/session"},
	{"test/sim/identitytest"},
	{"meshd/network/dns", "meshd/mesh/swim", "meshd/store/gossip", "meshd/store/antientropy", "meshd/mesh/join", "meshd/workloads/placement", "meshd/mesh/nat", "meshd/mesh/stream"},
	{"meshd/workloads/reconcile", "meshd/workloads/decide"},
	{"meshd/controller"},
	{"meshd/network"},
	{"meshd/network/vip"},
	{"meshd/cell/restart", "meshd/report/observer", "meshd/report/events", "meshd/cell/labels", "meshd/report/notify", "meshd/daemon/apiserver/watch", "meshd/workloads/blobs"},
	{"meshd/cell/authority"},
	{"meshd/volumes/backups", "meshd/network/ingress", "meshd/volumes/snapshot", "meshd/volumes/synchronous"},
	{"meshd/cell/admission", "meshd/mesh/transport"},
	{"meshd/cell/lifecycle", "meshd/cell/membership"},
	{"meshd/cell", "meshd/workloads"},
	{"meshd/daemon/assembly"},
	{"volumed/blockd/store", "volumed/blockd/fuse"},
	{"volumed/blockd/replica"},
	{"test/sim"},
	{"meshd/daemon/reactor", "meshd/daemon/resolver", "meshd/daemon/storage", "meshd/daemon/apiserver", "meshd/daemon/portmap"},
	{"meshd/daemon/helpers/helperlink"},
	{"meshd/daemon/helpers/bpfclient", "meshd/daemon/helpers/gwclient", "meshd/daemon/helpers/runnerclient"},
	{"meshd/daemon/helpers/volumeclient", "meshd/daemon/helpers/blockclient", "meshd/daemon/wasmproxy"},
	{"meshd"},
	{"addons/backup", "addons/controld", "addons/edged", "addons/notifyd", "bpfd", "gwd"},
	{"volumed/blockd", "volumed/mountd"},
	{"volumed/disk"},
	{"volumed/cas"},
	{"volumed/snapshot"},
	{"volumed/replica"},
	{"volumed"},
	{"runnerd/procfs"},
	{"runnerd/cgroup"},
	{"runnerd/record", "runnerd/health"},
	{"runnerd/sandbox"},
	{"runnerd/policy"},
	{"runnerd/podnet", "runnerd/shim", "runnerd/image", "runnerd/wasm"},
	{"runnerd/logs", "runnerd/backend"},
	{"runnerd/prefetch"},
	{"runnerd"},
	{"runnerd/guest"},
	{"cli/host/launcher", "cli/host/doctor"},
	{"cli/compose"},
	{"addons/console"},
	{"cli/output"},
	{"cli/exit"},
	{"cli/client"},
	{"cli/contexts", "cli/host", "cli/instances", "cli/volumes"},
	{"cli/workloads", "cli/security"},
	{"cli/backups", "cli/cluster", "cli/provision"},
	{"cli"},
	{"cmd", "packaging", "systemd", "examples", "test/testreport", "test/invariants", "test/archtest"},
	{"test/cluster"},
	{"test/e2e/debimage", "test/demo"},
	{"test/chaos"},
	{"test/e2e", "test/bench", "test/vm"},
	{"cmd/colloid-lab"},
}

// forbidden lists imports that the layers would allow. Helpers and meshd share only protocol code, so that a bug in
// network-facing code does not become a bug in privileged code.
var forbidden = []struct {
	from   string
	to     []string
	except []string
	reason string
}{
	{"ipc", []string{"meshd", "runnerd", "bpfd", "gwd", "volumed", "internal/workload", "internal"},
		[]string{"internal/audit", "internal/policyfile", "internal/service"},
		"both sides of every socket import ipc, so it imports neither"},
	{"volumed", []string{"meshd", "bpfd", "gwd"}, nil, "a helper never imports meshd or another helper"},
	{"internal/workload", []string{"meshd", "runnerd", "ipc", "internal"}, nil, "command line, meshd and helpers share it"},
	{"meshd", []string{"runnerd", "bpfd", "gwd", "volumed", "cli/host/launcher", "cli"}, nil,
		"meshd never imports a helper"},
	{"addons/backup", []string{"meshd"}, nil, "the backup unit talks to meshd over the socket"},
	{"addons/edged", []string{"meshd"}, nil, "edged talks to meshd over the socket"},
	{"addons/notifyd", []string{"meshd"}, nil, "notifyd talks to meshd over the socket"},
	{"addons/controld", []string{"meshd"}, nil, "controld talks to meshd over the socket"},
	{"meshd/daemon", []string{"test/sim/identitytest", "test/sim"}, nil, "test identities are insecure"},
	{"meshd/daemon", []string{"volumed/blockd"}, nil, "only the simulator runs blockd's replicas"},
	{"volumed/blockd", []string{"meshd"}, nil, "a helper never imports meshd"},
	{"volumed/mountd", []string{"meshd", "volumed/blockd"}, nil, "a helper never imports meshd or another helper"},
	{"gwd", []string{"meshd"}, nil, "a helper never imports meshd"},
	{"bpfd", []string{"meshd"}, nil, "a helper never imports meshd"},
	{"runnerd", []string{"meshd", "bpfd", "gwd", "volumed", "cli/host/launcher", "cli"}, nil,
		"a helper never imports meshd or another helper"},
	{"cli/host/launcher", []string{"meshd", "runnerd", "internal/workload", "ipc/api", "ipc/ring", "ipc/runnerpb"}, nil,
		"the launcher only orchestrates processes"},
	{"addons/console", []string{"meshd", "runnerd"}, nil, "the console is a client of the local API"},
	{"cli", []string{"meshd", "runnerd", "addons/console"}, nil, "the command line talks to daemons over the socket"},
	{"test/e2e", []string{"meshd", "runnerd", "internal"}, []string{"internal/testenv", "internal/canonjson", "runnerd/image/imagetest"},
		"end-to-end tests use only public interfaces"},
	{"cmd/meshd", []string{"runnerd", "cli", "cli/host/launcher"}, nil, "meshd never imports a helper"},
	{"cmd/runnerd", []string{"meshd", "cli", "cli/host/launcher"}, nil, "a helper never imports meshd"},
	{"cmd/runnerd-shim", []string{"meshd", "cli", "cli/host/launcher", "runnerd/image"}, nil,
		"a shim is small"},
	{"cmd/colloid", []string{"meshd", "runnerd"}, nil, "the command line talks to daemons over the socket"},
}

// pure lists the packages that receive time, randomness and I/O as arguments, which keeps the simulator deterministic.
var pure = []string{
	"meshd/volumes/synchronous", "volumed/blockd/store", "meshd/volumes/backups",
	"ipc/clusternet", "meshd/network", "ipc/vippool", "meshd/network/vip", "meshd/network/ingress",
	"internal/workload", "internal/canonjson", "internal/trust", "meshd/cell/authority",
	"meshd/clock", "meshd/mesh/wire", "meshd/store/schema", "meshd/store/crdt", "meshd/mesh/seal", "meshd/mesh/overlay", "meshd/mesh/swim",
	"meshd/store/gossip", "meshd/store/antientropy", "meshd/mesh/join", "meshd/network/dns", "meshd/mesh/nat", "meshd/workloads/placement", "meshd/workloads/reconcile", "meshd/workloads/decide",
	"meshd/mesh/identity", "meshd/cell/membership", "meshd/mesh/session", "meshd/report/observer", "internal/control/ledger",
	"meshd/mesh/transport", "meshd/cell/lifecycle", "internal/ratelimit", "meshd/volumes/snapshot",
	"meshd/mesh/stream", "meshd/cell/restart", "meshd/report/events", "meshd/cell/labels", "meshd/report/notify", "meshd/daemon/apiserver/watch", "meshd/cell/admission", "meshd/workloads",
	"meshd/cell", "meshd/controller", "meshd/workloads/blobs", "meshd/daemon/assembly",
}

// impureImports lists the packages that pure code must not import. A trailing slash includes subpackages.
var impureImports = []string{
	"os", "os/", "net", "net/", "golang.org/x/sys/", "crypto/rand", "math/rand", "log", "log/",
	"unsafe", "io/ioutil", "path/filepath",
}

// pureDespite lists the exceptions to impureImports.
var pureDespite = []string{"net/netip", "net/url"}

// impureCalls lists the functions that read a clock or unseeded randomness.
var impureCalls = map[string][]string{
	"time": {"Now", "Since", "Until", "Sleep", "After", "AfterFunc", "Tick", "NewTimer", "NewTicker"},
	"math/rand/v2": {"Int", "IntN", "Int32", "Int32N", "Int64", "Int64N", "Uint32", "Uint32N", "Uint64", "Uint64N",
		"UintN", "Uint", "N", "Float32", "Float64", "ExpFloat64", "NormFloat64", "Perm", "Shuffle"},
}

// constantsOnly lists packages from which pure code may use only the matching constants.
var constantsOnly = map[string]*regexp.Regexp{
	"syscall": regexp.MustCompile("^E[A-Z0-9]+$"),
	"runtime": regexp.MustCompile("^(GOARCH|GOOS)$"),
}

// noNetwork lists the packages that must not open network sockets.
var noNetwork = []string{"cli", "cli/host/launcher", "internal/workload"}

// below reports whether a package path is path itself or below it.
func below(pkg, path string) bool { return pkg == path || strings.HasPrefix(pkg, path+"/") }

// layerOf finds the layer and the path that decided it.
func layerOf(pkg string) (layer int, path string) {
	layer = -1
	for i, paths := range layers {
		for _, p := range paths {
			if below(pkg, p) && len(p) > len(path) {
				layer, path = i, p
			}
		}
	}

	return layer, path
}
