package archtest

import (
	"regexp"
	"slices"
	"strings"
)

const module = "colloid.net/"

// layers orders the packages: a package may import only from earlier lines. A path includes its subpackages, which may
// import each other, and the longest matching path wins. Every package must be listed.
var layers = [][]string{
	{"internal/imagearchive", "internal/dotdigest", "internal/secret"},
	{"internal/cmdline", "internal/movejournal", "internal/sizetext", "internal/timetext", "internal/idle", "internal/ballast", "internal/lazy"},
	{"internal/ratelimit", "internal/notice", "internal/hostnet/resolvconf", "cli/client/paths", "cli/client/ssh"},
	{"internal/background", "internal/safepath", "internal/diskbudget", "internal/canonjson", "internal/fairshare", "internal/ratelog"},
	{"internal/audit", "internal/service", "internal/machineid", "internal/pressure", "internal/pacing"},
	{"internal/policyfile"},
	{"internal/hostnet/nft", "internal/hostnet/sysctl", "ipc/bpfpb", "ipc/gwpb", "ipc/vippool", "ipc/clusternet"},
	{"internal/hostnet/dnat", "internal/hostnet", "internal/hostnet/firewalls"},
	{"ipc/unixsock", "internal/testenv", "test/compat"},
	{"internal/version", "internal/workload/syntax", "ipc/api", "ipc/runnerpb", "ipc/launch", "ipc/packet", "ipc/invoke", "ipc/grant", "ipc/attach"},
	{"internal/resident", "internal/webcheck", "packaging"},
	{"internal/workload", "internal/metrics", "ipc/ring", "ipc/operator", "internal/debugsock", "internal/policyfile/keyword"},
	{"internal/helper", "internal/hostaccess", "internal/projects", "internal/trust"},
	{"internal/trust/trustfile", "internal/trust/keytls", "internal/control/ledger"},
	{"internal/control/protocol"},
	{"internal/control/fsm"},
	{"ipc/fence", "ipc/volumepb", "ipc/blockpb", "volumed/holder"},
	{"ipc/blocks", "ipc/passes", "internal/retention", "internal/livedir"},
	{"internal/policyfile/edge", "internal/policyfile/applied"},
	{"meshd/clock"},
	{"meshd/mesh/wire"},
	{"meshd/store/schema"},
	{"meshd/store/crdt", "meshd/mesh/seal"},
	{"meshd/mesh/identity"},
	{"meshd/mesh/overlay", "meshd/mesh/session"},
	{"test/sim/identitytest"},
	{"meshd/network/dns", "meshd/mesh/swim", "meshd/store/gossip", "meshd/store/antientropy", "meshd/mesh/join", "meshd/workloads/placement", "meshd/mesh/nat", "meshd/mesh/stream"},
	{"meshd/workloads/runstate", "meshd/workloads/decide", "meshd/workloads/gap"},
	{"meshd/controller"},
	{"meshd/network", "meshd/report/health"},
	{"meshd/network/vip"},
	{"meshd/cell/restart", "meshd/report/observer", "meshd/report/events", "meshd/cell/labels", "meshd/report/notify", "meshd/daemon/apiserver/watch", "meshd/workloads/blobs"},
	{"meshd/cell/authority"},
	{"meshd/volumes"},
	{"meshd/volumes/backups", "meshd/network/ingress", "meshd/volumes/snapshot", "meshd/volumes/synchronous"},
	{"meshd/cell/admission", "meshd/mesh/transport"},
	{"meshd/cell/lifecycle", "meshd/cell/membership"},
	{"meshd/cell", "meshd/workloads"},
	{"meshd/daemon/assembly"},
	{"volumed/blockd/store", "volumed/blockd/fuse", "volumed/blockd/undo"},
	{"volumed/blockd/undo/undotest"},
	{"volumed/blockd/replica"},
	{"test/sim"},
	{"meshd/daemon/reactor", "meshd/daemon/resolver", "meshd/daemon/storage", "meshd/daemon/apiserver"},
	{"meshd/daemon/helpers/helperlink", "meshd/daemon/pump"},
	{"meshd/daemon/helpers/bpfclient", "meshd/daemon/helpers/gwclient", "meshd/daemon/helpers/runnerclient"},
	{"meshd/daemon/helpers/volumeclient", "meshd/daemon/helpers/blockclient", "meshd/daemon/wasmproxy"},
	{"meshd"},
	{"addons/backup", "addons/controld", "addons/edged", "addons/notifyd", "bpfd", "gwd"},
	{"volumed/blockd", "volumed/mountd"},
	{"volumed/disk"},
	{"volumed/cas"},
	{"volumed/filesnapshot"},
	{"volumed/filereplica"},
	{"volumed/volume"},
	{"volumed/archive"},
	{"volumed/snapshotvolume", "volumed/syncvolume"},
	{"volumed"},
	{"runnerd/procfs"},
	{"runnerd/cgroup"},
	{"runnerd/record", "runnerd/health"},
	{"runnerd/sandbox"},
	{"runnerd/policy"},
	{"runnerd/hostpath", "runnerd/podnet", "runnerd/shim", "runnerd/image", "runnerd/wasm"},
	{"runnerd/logs", "runnerd/backend"},
	{"runnerd/access", "runnerd/housekeeping", "runnerd/prefetch"},
	{"runnerd"},
	{"runnerd/guest"},
	{"cli/host/requirements"},
	{"cli/host/launcher", "cli/host/doctor"},
	{"cli/accept", "cli/asroot", "cli/firewall"},
	{"cli/filetree", "cli/docker/engine"},
	{"cli/docker/movedlist", "cli/docker/units"},
	{"cli/docker/commands", "cli/docker/templates"},
	{"cli/images/builder"},
	{"cli/compose"},
	{"addons/console"},
	{"cli/output", "cli/plan"},
	{"cli/exit"},
	{"cli/clusterfile", "cli/client/relay", "cli/verify"},
	{"cli/client"},
	{"cli/logs", "cli/volumes"},
	{"cli/deploy"},
	{"cli/edits"},
	// The CLI's libraries end here, and its commands begin.
	{"cli/contexts", "cli/host", "cli/instances", "cli/docker/hostsetup", "cli/network", "cli/volumecmd"},
	{"cli/images", "cli/live"},
	{"cli/docker/move"},
	{"cli/workloads", "cli/security"},
	{"cli/backups", "cli/cluster", "cli/docker/link"},
	{"cli/restore"},
	{"cli/update"},
	{"cli/provision"},
	{"cli"},
	{"test/clitest"},
	{"cmd", "packaging/man", "systemd", "examples", "test/invariants", "test/mutants", "test/archtest"},
	{"test/sim/search", "test/cluster", "test/dockerd", "test/tiers"},
	{"test/e2e/debimage", "test/demo", "test/chaos/judge"},
	{"test/chaos", "test/differential"},
	{"test/e2e", "test/bench", "test/sso", "test/vm"},
	{"cmd/colloid-lab"},
}

// homes maps the directory of each daemon, and that of the CLI, to its main packages in cmd. Outside its home, a program
// imports only internal and ipc, so that a bug in network-facing code does not become a bug in privileged code.
var homes = map[string][]string{
	"addons/backup":   {"backup"},
	"addons/console":  {"consoled"},
	"addons/controld": {"controld"},
	"addons/edged":    {"edged"},
	"addons/notifyd":  {"notifyd"},
	"bpfd":            {"bpfd"},
	"cli":             {"colloid"},
	"gwd":             {"gwd"},
	"meshd":           {"meshd"},
	"runnerd":         {"runnerd", "runnerd-shim", "runnerd-wasm"},
	"volumed":         {"volumed", "blockd", "mountd"},
}

// developerTools lists the packages that are not installed on a host, and may import from any home.
var developerTools = []string{"test", "packaging", "cmd/colloid-lab", "cmd/colloid-sim"}

// homeOf returns the directory to which a package belongs. A package that homes does not cover is its own home.
func homeOf(pkg string) string {
	for home, programs := range homes {
		program, isMain := strings.CutPrefix(pkg, "cmd/")
		if below(pkg, home) || (isMain && slices.Contains(programs, program)) {
			return home
		}
	}

	return pkg
}

// forbidden lists imports that the homes and the layers would allow.
var forbidden = []struct {
	from   []string
	to     []string
	except []string
	reason string
}{
	{
		from:   []string{"ipc"},
		to:     []string{"internal"},
		reason: "the protocols import nothing else",
	},
	{
		from:   []string{"volumed/blockd", "cmd/blockd"},
		to:     []string{"volumed"},
		except: []string{"volumed/blockd", "volumed/holder"},
		reason: "the volume daemons share only volumed/holder",
	},
	{
		from:   []string{"volumed/mountd", "cmd/mountd"},
		to:     []string{"volumed"},
		except: []string{"volumed/mountd", "volumed/holder"},
		reason: "the volume daemons share only volumed/holder",
	},
	{
		from:   []string{"volumed", "cmd/volumed"},
		to:     []string{"volumed/blockd", "volumed/mountd"},
		reason: "the volume daemons share only volumed/holder",
	},
	{
		from:   []string{"internal/workload"},
		to:     []string{"ipc", "internal"},
		except: []string{"internal/workload", "internal/secret", "internal/sizetext", "internal/timetext", "internal/lazy"},
		reason: "the CLI, meshd and the helpers share it",
	},
	{
		from:   []string{"cli/host/launcher"},
		to:     []string{"internal/workload", "ipc/api", "ipc/ring", "ipc/runnerpb"},
		reason: "the launcher only orchestrates processes",
	},
	{
		from:   []string{"test/e2e", "test/cluster", "test/chaos", "test/vm"},
		to:     []string{"meshd", "runnerd", "internal", "cli"},
		except: []string{"internal/testenv", "internal/canonjson", "runnerd/image/imagetest"},
		reason: "end-to-end tests use only public interfaces",
	},
	{
		from:   []string{"test/demo"},
		to:     []string{"meshd", "runnerd", "internal", "cli"},
		except: []string{"internal/testenv", "runnerd/image/imagetest", "cli/client", "cli/compose"},
		reason: "the demo uses only public interfaces, and the CLI's loader of Compose files",
	},
	{
		from:   []string{"cmd/runnerd-shim"},
		to:     []string{"runnerd/image"},
		reason: "a shim is small",
	},
}

// pure lists the packages that receive time, randomness and I/O as arguments, which keeps the simulator deterministic.
var pure = []string{
	"meshd/volumes", "meshd/volumes/synchronous", "volumed/blockd/store", "volumed/blockd/undo", "meshd/volumes/backups", "internal/retention",
	"ipc/clusternet", "meshd/network", "ipc/vippool", "meshd/network/vip", "meshd/network/ingress",
	"internal/secret",
	"internal/workload", "internal/sizetext", "internal/timetext", "internal/canonjson", "internal/dotdigest", "internal/trust", "meshd/cell/authority",
	"meshd/clock", "meshd/mesh/wire", "meshd/store/schema", "meshd/store/crdt", "meshd/mesh/seal", "meshd/mesh/overlay", "meshd/mesh/swim",
	"meshd/store/gossip", "meshd/store/antientropy", "meshd/mesh/join", "meshd/network/dns", "meshd/mesh/nat", "meshd/workloads/placement", "meshd/workloads/runstate", "meshd/workloads/decide",
	"meshd/mesh/identity", "meshd/cell/membership", "meshd/mesh/session", "meshd/report/observer", "internal/control/ledger",
	"meshd/mesh/transport", "meshd/cell/lifecycle", "internal/ratelimit", "meshd/volumes/snapshot",
	"meshd/mesh/stream", "meshd/cell/restart", "meshd/report/events", "meshd/cell/labels", "meshd/report/notify", "meshd/daemon/apiserver/watch", "meshd/cell/admission", "meshd/workloads",
	"meshd/cell", "meshd/controller", "meshd/report/health", "meshd/workloads/blobs", "meshd/daemon/assembly", "cli/plan",
}

// notPure lists the subpackages of pure packages that do I/O for them.
var notPure = []string{"internal/trust/keytls", "internal/trust/trustfile"}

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
var noNetwork = []string{"cli", "internal/workload"}

// mayImportNet lists the exceptions to noNetwork: the path to a remote cell over SSH, the checks of a host's ports,
// the lookup of image tags, and the visits to sites during a reboot.
var mayImportNet = []string{"cli/client/relay", "cli/client/ssh", "cli/host/doctor", "cli/images/registry", "cli/provision/visitor"}

// below reports whether a package path is path itself or below it.
func below(pkg, path string) bool { return pkg == path || strings.HasPrefix(pkg, path+"/") }

// belowAny reports whether a package is below one of the paths.
func belowAny(pkg string, paths []string) bool {
	return slices.ContainsFunc(paths, func(path string) bool { return below(pkg, path) })
}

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
