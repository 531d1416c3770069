package archtest

// delegatesTo prefixes the exemption of a function that only passes its input to a fuzzed decoder.
const delegatesTo = "delegates to "

// unfuzzed maps "package function" to the reason why that decoder has no fuzz target.
var unfuzzed = map[string]string{
	"bpfd Daemon.Handle":                   "decodes protobuf and passes the result to admit, which is fuzzed",
	"bpfd network.restore":                 "decodes protobuf and passes the result to admit, which is fuzzed",
	"bpfd ownsUDPPort":                     "compares columns of a kernel table as text",
	"bpfd/tunnel loadKey":                  "passes bpfd's own file to wgtypes.ParseKey",
	"bpfd/wgworker bind.ParseEndpoint":     "passes an address from bpfd to net/netip",
	"internal/sysctl get":                  "returns the kernel's text unparsed",
	"bpfd/balancer Balancer.prepareTunnel": "copies fixed-size records of its own file into a BPF map",
	"gwd New":                              "only compares the words of its own file",
	"meshd/vip Controller.KeyChanged":      "passes the value to protobuf",
	"meshd/vip Controller.receive":         "passes fixed-size records to wire.ParseGatewayClaim, which is fuzzed",

	"internal/doctor Host.kernel":  "reads two numbers from the kernel",
	"runnerd admittedBeforeReboot": "only compares its own file",
	"internal/policyfile Read":     "returns the text unparsed, bounded",
	"internal/policyfile Open":     "passes the text to the parser of the helper",

	"internal/cli readSource":         "takes a file of the operator as it is",
	"internal/cli forgetCell":         "reads an id that the same function has looked up in a status",
	"internal/cli app.readInput":      delegatesTo + "readBounded",
	"internal/cli wasmInvocation":     "takes standard input as it is, bounded",
	"internal/cli copyTarget.receive": delegatesTo + "ReceiveInto",
	"internal/cli session.setDrained": "reads an id that the same function has looked up in a status",

	"ipc/attach/tree ReceiveInto": delegatesTo + "receive",
	"ipc/invoke Conn.Receive":     delegatesTo + "Parse",
	"ipc/ring Link.Receive":       delegatesTo + "receive",

	"meshd/cell Cell.ReadValue":                   "looks up a name that a module gave",
	"meshd/cell Cell.ReadValues":                  "looks up a name that a module gave",
	"meshd/transport Transport.Receive":           "reached by FuzzReceive in meshd/cell",
	"meshd/transport Transport.receiveRelayed":    "reached by FuzzReceive in meshd/cell",
	"meshd/transport Streams.receiveStream":       "reached by FuzzReceive in meshd/cell",
	"meshd/lifecycle Lifecycle.Receive":           delegatesTo + "Finish",
	"meshd/lifecycle Lifecycle.receiveInvitation": delegatesTo + "ParseInvitation",
	"meshd/cell splitValue":                       "splits a key that the store holds, whose names every target of this package makes",

	"meshd/admission Controller.command": delegatesTo + "Unmarshal",
	"meshd/overlay Finder.Receive":       delegatesTo + "ParseNodes",

	"meshd/control ParseTarget": "adds a port to an address that ipc/api has parsed",

	"meshd/daemon bodyFiles.config": "returns ciphertext unparsed",
	"meshd/cell Cell.receiveDelta":  "reached by FuzzReceive through an interface",
	"meshd/daemon memoryInUse":      delegatesTo + "parseMemory",
	"meshd/daemon readCPUTime":      delegatesTo + "parseCPUTime",

	"meshd/sim Node.Workload": "reads the simulated cell's own answer",
	"meshd/sim Node.alarms":   "reads the simulated cell's own answer",
	"meshd/sim Node.receive":  delegatesTo + "Receive",
	"meshd/sim showWorkloads": "reads the simulated cell's own answer",

	"meshd/state LoadKey": "makes the name of a key",

	"meshd/storage loader.load":       "directories as a whole: the tests of damage go through every file and byte (damage_test.go)",
	"meshd/storage loader.read":       delegatesTo + "parseFile",
	"meshd/storage loader.readLog":    delegatesTo + "parseLog",
	"meshd/storage lockDirectory":     delegatesTo + "parseHolder",
	"meshd/storage readBootID":        "an opaque text, compared and bounded",
	"meshd/storage readMachineID":     "an opaque text, compared and bounded",
	"meshd/storage systemDisk.Read":   "reads a file, bounded",
	"meshd/storage writer.salvageLog": delegatesTo + "wholeEntries",

	"runnerd readTrusted":                        "reads a file, bounded",
	"runnerd/backend/module compileCaches.isFor": "compares with one text that it makes itself",
	"runnerd loadInstance":                       delegatesTo + "parseInstance",
	"runnerd/backend LoadProcess":                delegatesTo + "parseProcess",
	"runnerd networkOf":                          delegatesTo + "parseTraffic",
	"runnerd openGrants":                         delegatesTo + "parse",
	"runnerd/backend ReadExit":                   delegatesTo + "parseExit",
	"runnerd/backend/module Backend.cacheKey":    "a key of 32 bytes, or another is made",
	"runnerd/backend wasmReason":                 delegatesTo + "parseReason",

	"runnerd/cgroup DetectIn":     delegatesTo + "detect",
	"runnerd/cgroup Group.frozen": "compares with one word",
	"runnerd/cgroup Mount":        delegatesTo + "find",
	"runnerd/cgroup words":        "splits at blanks",

	"runnerd/image/manifest Digest.UnmarshalText": delegatesTo + "ParseDigest",
	"runnerd/image/registry LoadCredentials":      delegatesTo + "ParseCredentials",
	"runnerd/image/registry fetcher.document":     "bounded and compared with its digest; runnerd/image/manifest has the targets of documents",
	"runnerd/image/store Store.Load":              "archives: runnerd/image/archive FuzzRead",
	"runnerd/image/store Store.layerSize":         delegatesTo + "parseSize",
	"runnerd/image/store Store.load":              delegatesTo + "parseRecord",
	"runnerd/image/store mountPoints":             delegatesTo + "parseMounts",
	"runnerd/image/store readBlob":                "bounded and compared with its digest; runnerd/image/manifest has the targets of documents",
	"runnerd/image/store removeRoot":              delegatesTo + "parseRoot",
	"runnerd/image/store roots.describe":          delegatesTo + "parseRoot",

	"runnerd/procfs BootID":     "an opaque text, compared",
	"runnerd/procfs Usage":      delegatesTo + "parseUsage",
	"runnerd/procfs procFields": "splits at zero bytes",
	"runnerd/procfs readStat":   delegatesTo + "parseStat",
	"runnerd/record Load":       delegatesTo + "Read",
	"runnerd/record Read":       delegatesTo + "Parse",

	"meshd/volume Controller.command":     "only calls encoding/json",
	"meshd/volume Controller.receive":     delegatesTo + "decode",
	"volumed identify":                    "one field of /proc, which is only compared",
	"volumed loadUsers":                   "lists its own files",
	"volumed users.sweep":                 "one number in the name of its own file",
	"volumed/disk ReadRecord":             "its own checksummed file",
	"volumed/replica Open":                "its own protobuf files",
	"volumed/replica Replica.Repair":      "only compares bytes",
	"volumed/replica Replica.loadHeaders": delegatesTo + "ParseHeader",
	"volumed/snapshot pass.read":          "copies file contents without interpreting them",
	"volumed/snapshot readXattrs":         "splits a list from the kernel",

	"runnerd/shim Restore":             "writes files",
	"runnerd/shim openLog":             "one number that is shown",
	"runnerd/shim shim.callExternal":   "shows the last line of a log of the runtime that the administrator chose",
	"runnerd/shim shim.inner":          "one number from the init of this release",
	"runnerd/shim shim.startExternal":  "one number from the runtime that the administrator chose",
	"runnerd/shim stageProcess.result": "one line from the stage of this release, bounded",
	"runnerd/shim writeProcess":        delegatesTo + "describeProcess",
	"runnerd/wasm guardedFS.Readlink":  "asks the file system about a name, see TestEscapes",
	"runnerd/wasm worker.load":         delegatesTo + "open",
}
