package archtest

// fuzzed says which decoders a fuzz target of the same package holds: package, target, decoders.
var fuzzed = map[string]map[string]string{
	"bpfd/policy":  {"FuzzParse": "Parse"},
	"gwd/bfd":      {"FuzzPacket": "parsePacket"},
	"gwd/policy":   {"FuzzParse": "Parse"},
	"gwd/neighbor": {"FuzzFrame": "parseFrame"},
	"bpfd/tunnel":  {"FuzzWorkerReply": "parseReply"},
	"internal/cli": {
		"FuzzConfig":      "parseConfig",
		"FuzzReadBounded": "readBounded",
		"FuzzUnderstand":  "understand",
		"FuzzWords":       "parseTarget parseSince parseReference parseEndpoint",
	},
	"internal/launcher": {
		"FuzzParseID": "parseID",
	},
	"ipc/attach": {
		"FuzzDocuments": "ParseLimit ParseRequest ParseUsage",
		"FuzzFrames":    "Decode ParseLine ParseExit ParseSize",
	},
	"ipc/attach/tree": {
		"FuzzReceive": "Receive receiver.receive",
	},
	"meshd/volume":     {"FuzzDecode": "decode"},
	"volumed":          {"FuzzParsePolicy": "ParsePolicy"},
	"volumed/snapshot": {"FuzzManifest": "ParseHeader", "FuzzImport": "Import"},
	"ipc/grant": {
		"FuzzParse": "Parse",
	},
	"ipc/invoke": {
		"FuzzParse":    "Parse",
		"FuzzPayloads": "ParseCall ParseOutcome",
	},
	"ipc/packet": {
		"FuzzReceive": "Conn.Receive",
	},
	"ipc/ring": {
		"FuzzReceive":   "direction.receive",
		"FuzzUnmarshal": "Unmarshal",
	},
	"ipc/launch": {
		"FuzzParseNotice":     "parseNotice",
		"FuzzReadCrashOutput": "ReadCrashOutput",
	},
	"ipc/api": {
		"FuzzToken":                   "ParseToken",
		"FuzzDocument":                "Client.DoJSON",
		"FuzzParseAddresses":          "ParseTarget ParseEndpoint splitPort",
		"FuzzParseEnvironmentRequest": "ParseEnvironmentRequest",
		"FuzzParseWriteRequest":       "ParseWriteRequest",
		"FuzzReadFrame":               "ParseFrame parseHeader ReadFrame readPayload",
		"FuzzReply":                   "parseError parseConflict",
		"FuzzStreams":                 "ParseStreamOpen ParseStreamClose",
	},
	"meshd/antientropy": {
		"FuzzReceive": "Sessions.receiveBegin Sessions.receiveVector Sessions.receiveEnd " +
			"Sessions.receiveRequest Sessions.receiveResponse Sessions.Receive " +
			"Sessions.receiveState",
	},
	"meshd/cell": {
		"FuzzReceive": "Cell.loadOf Cell.Receive Cell.ReceiveVia Cell.receiveDelta",
	},
	"meshd/lifecycle": {
		"FuzzParsePendingJoin": "parsePendingJoin",
		"FuzzParseLeave":       "parseLeave",
	},
	"meshd/crdt": {
		"FuzzLoadSnapshot": "Store.LoadSnapshot Store.load Store.loadRegister",
	},
	"meshd/daemon": {
		"FuzzLoad": "parseProcessorTime parseMemory",
	},
	"meshd/portmap": {
		"FuzzDefaultGateway": "defaultGateway",
		"FuzzDescribedAt":    "describedAt",
	},
	"meshd/wasmproxy": {
		"FuzzParseForwarded": "parseForwarded",
	},
	"meshd/join": {
		"FuzzAdmission": "ParseWindow ParseInvitation ParseCode",
		"FuzzHandshake": "parseHello",
		"FuzzWelcome":   "parseWelcome parseAccepted",
	},
	"meshd/names": {
		"FuzzDNS": "parse parseService",
	},
	"meshd/nat": {
		"FuzzReceive": "Traversal.Receive",
	},
	"meshd/portmap/pcp": {
		"FuzzParse": "Request.Parse",
	},
	"meshd/reactor": {
		"FuzzParseControl": "parseControl",
		"FuzzParseName":    "parseName",
	},
	"meshd/resolver": {
		"FuzzParseUpstreams": "parseUpstreams",
		"FuzzReadFrame":      "readFrame",
	},
	"meshd/sim": {
		"FuzzParseFault": "ParseFault parseGroups Fault.parseOption parsePorts parseConstraints Shape.parse Machine.parse",
		"FuzzParseVerbs": "ParseVerbs ParseNATKind",
	},
	"meshd/orchestrator": {"FuzzRolloutRecords": "decodeRevision rolloutView.set"},
	"meshd/state": {
		"FuzzAssignments":         "ParseAssignments",
		"FuzzCellNetwork":         "ParseCellNetwork",
		"FuzzKeys":                "SplitEndpoint SplitDeny splitCell",
		"FuzzParseRolloutFailure": "ParseRolloutFailure ParseMarks",
		"FuzzSmallValues":         "ParseLoad ParseRevisions",
		"FuzzSplitKeys":           "SplitRollout splitRollout SplitDrain",
		"FuzzStatus":              "ParseCellStatus",
		"FuzzValues":              "ParseCellContact ParseCellCapacity ParseCellEndpoint ParseCellDenial",
	},
	"meshd/storage": {
		"FuzzDamagedLog":     "loader.parseLog",
		"FuzzFiles":          "parseFile",
		"FuzzNextEntry":      "nextEntry",
		"FuzzParseHolder":    "parseHolder",
		"FuzzParseInventory": "parseInventory",
		"FuzzValues":         "parseIdentity parseCluster parsePeers parseIncarnation",
	},
	"meshd/swim": {
		"FuzzReceive": "Detector.Receive",
	},
	"meshd/wire": {
		"FuzzAntiEntropy": "ParseBegin ParseVector NextMerkleReq ParseMerkleResp NextExtension",
		"FuzzDelta":       "ParseDelta ParseDeltaAck",
		"FuzzHeader":      "ParseHeader Versions.ParseHeader",
		"FuzzParseCellID": "ParseCellID DecodeCellID",
		"FuzzParseRelay":  "ParseRelay",
		"FuzzProbe":       "ParseContact parseObserved ParsePing ParseFindNode ParseNodes ParsePingReq ParsePingReqAck",
		"FuzzState":       "NextStateRecord NextEntry",
		"FuzzStreamAndPunch": "ParseGatewayClaim ParsePunchReq ParsePunchSyn ParseStreamOpen ParseStreamData " +
			"ParseStreamClose ParseStreamAck ParseRelayOffer ParseVolumeRequest",
	},
	"runnerd": {
		"FuzzParseGrants":   "grants.parse",
		"FuzzParseInstance": "parseInstance",
		"FuzzParseTraffic":  "parseTraffic",
	},
	"runnerd/backend": {
		"FuzzParseExit":       "parseProcess parseExit",
		"FuzzParseInstanceID": "ParseInstanceID",
		"FuzzParseReason":     "parseReason",
	},
	"runnerd/cgroup": {
		"FuzzParseCounter": "parseCounter",
	},
	"runnerd/health": {
		"FuzzParseStatus": "parseStatus",
	},
	"runnerd/image/archive": {
		"FuzzRead": "Read Archive.index Archive.document",
	},
	"runnerd/image/layer": {
		"FuzzFilter": "Filter",
	},
	"runnerd/image/manifest": {
		"FuzzDigest":      "ParseDigest ParseHex",
		"FuzzParse":       "Parse unmarshal",
		"FuzzParseConfig": "ParseConfig",
	},
	"runnerd/image/registry": {
		"FuzzNormalize":        "parseTag",
		"FuzzParseCredentials": "ParseCredentials parseEntry",
	},
	"runnerd/image/store": {
		"FuzzParseMounts": "parseMounts",
		"FuzzParseRecord": "parseRecord",
		"FuzzParseRoot":   "parseRoot",
		"FuzzParseSize":   "parseSize",
	},
	"runnerd/podnet": {
		"FuzzParseLease":     "parseLease",
		"FuzzParseResolvers": "parseResolvers",
		"FuzzPool":           "pool.parse",
	},
	"runnerd/policy": {
		"FuzzParse": "Parse",
	},
	"runnerd/procfs": {
		"FuzzStat": "parseStat parseUsage",
	},
	"runnerd/record": {
		"FuzzParse": "Parse",
	},
	"runnerd/sandbox": {
		"FuzzAccounts":    "scanEntries",
		"FuzzAllocator":   "Allocator.parse",
		"FuzzParseRecord": "ParseRecord",
		"FuzzWords":       "parseExit parseSignal",
	},
	"runnerd/shim": {
		"FuzzDescribeProcess": "describeProcess",
		"FuzzParseConfig":     "parseConfig",
		"FuzzParseMark":       "parseMark",
		"FuzzParseWord":       "readWord parseWord",
	},
	"runnerd/wasm": {
		"FuzzPrepare":      "parseBinary binaryModule.parseSection",
		"FuzzReadSettings": "readSettings",
	},
	"workload": {
		"FuzzDecode":            "Decode Spec.decodeTLV",
		"FuzzDecodeEnvironment": "DecodeEnvironment",
		"FuzzParse":             "Parse",
		"FuzzFormatRoundTrip":   "SplitKey",
		"FuzzUnits":             "parseDuration parseSize parseCPU",
	},
	"workload/syntax": {
		"FuzzParse": "Parse ParseWith",
	},
}

// handsOn begins the reason of a function that reads bytes and passes all of them to a decoder that has a target.
const handsOn = "hands on to "

// unfuzzed maps "package function" to the reason why that decoder has no fuzz target.
var unfuzzed = map[string]string{
	"bpfd Daemon.Handle":               "decodes protobuf and passes the result to admit, which is fuzzed",
	"bpfd network.restore":             "decodes protobuf and passes the result to admit, which is fuzzed",
	"bpfd ownsUDPPort":                 "compares columns of a kernel table as text",
	"bpfd/tunnel loadKey":              "passes bpfd's own file to wgtypes.ParseKey",
	"bpfd/wgworker bind.ParseEndpoint": "passes an address from bpfd to net/netip",
	"internal/sysctl get":              "returns the kernel's text unparsed",

	"internal/doctor Host.kernel":  "reads two numbers from the kernel",
	"runnerd admittedBeforeReboot": "only compares its own file",
	"internal/policyfile Read":     "returns the text unparsed, bounded",
	"internal/policyfile Open":     "passes the text to the parser of the helper",

	"internal/cli readSource":         "takes a file of the operator as it is",
	"internal/cli forgetCell":         "reads an id that the same function has looked up in a status",
	"internal/cli app.readInput":      handsOn + "readBounded",
	"internal/cli wasmInvocation":     "takes standard input as it is, bounded",
	"internal/cli copyTarget.receive": handsOn + "ReceiveInto",
	"internal/cli session.setDrained": "reads an id that the same function has looked up in a status",

	"ipc/attach/tree ReceiveInto": handsOn + "receive",
	"ipc/invoke Conn.Receive":     handsOn + "Parse",
	"ipc/ring Link.Receive":       handsOn + "receive",

	"meshd/cell Cell.ReadValue":                   "looks up a name that a module gave",
	"meshd/cell Cell.ReadValues":                  "looks up a name that a module gave",
	"meshd/transport Transport.Receive":           "reached by FuzzReceive in meshd/cell",
	"meshd/transport Transport.receiveRelayed":    "reached by FuzzReceive in meshd/cell",
	"meshd/transport Streams.receiveStream":       "reached by FuzzReceive in meshd/cell",
	"meshd/lifecycle Lifecycle.Receive":           handsOn + "meshd/join",
	"meshd/lifecycle Lifecycle.receiveInvitation": handsOn + "join.ParseInvitation",
	"meshd/cell splitValue":                       "splits a key that the store holds, whose names every target of this package makes",

	"meshd/admission Controller.command": handsOn + "encoding/json and join.ParseCode",
	"meshd/overlay Finder.Receive":       handsOn + "wire.ParseFindNode and wire.ParseNodes",

	"meshd/control ParseTarget": "adds a port to an address that ipc/api has parsed",

	"meshd/daemon memoryInUse": handsOn + "parseMemory",
	"meshd/daemon readCPUTime": handsOn + "parseProcessorTime",

	"meshd/sim Node.Workload": "reads the simulated cell's own answer",
	"meshd/sim Node.alarms":   "reads the simulated cell's own answer",
	"meshd/sim Node.receive":  handsOn + "Receive",
	"meshd/sim showWorkloads": "reads the simulated cell's own answer",

	"meshd/state LoadKey": "makes the name of a key",

	"meshd/storage loader.load":       "directories as a whole: the tests of damage go through every file and byte (damage_test.go)",
	"meshd/storage loader.read":       handsOn + "parseFile",
	"meshd/storage loader.readLog":    handsOn + "parseLog",
	"meshd/storage lockDirectory":     handsOn + "parseHolder",
	"meshd/storage readBootID":        "an opaque text, compared and bounded",
	"meshd/storage readMachineID":     "an opaque text, compared and bounded",
	"meshd/storage systemDisk.Read":   "reads a file, bounded",
	"meshd/storage writer.salvageLog": handsOn + "wholeEntries",

	"runnerd readTrusted":                        "reads a file, bounded",
	"runnerd/backend/module compileCaches.isFor": "compares with one text that it makes itself",
	"runnerd loadInstance":                       handsOn + "parseInstance",
	"runnerd/backend LoadProcess":                handsOn + "parseProcess",
	"runnerd networkOf":                          handsOn + "parseTraffic",
	"runnerd openGrants":                         handsOn + "parse",
	"runnerd/backend ReadExit":                   handsOn + "parseExit",
	"runnerd/backend/module Backend.cacheKey":    "a key of 32 bytes, or another is made",
	"runnerd/backend wasmReason":                 handsOn + "parseReason",

	"runnerd/cgroup DetectIn":     handsOn + "detect",
	"runnerd/cgroup Group.frozen": "compares with one word",
	"runnerd/cgroup Mount":        handsOn + "find",
	"runnerd/cgroup words":        "splits at blanks",

	"runnerd/image/manifest Digest.UnmarshalText": handsOn + "ParseDigest",
	"runnerd/image/registry LoadCredentials":      handsOn + "ParseCredentials",
	"runnerd/image/registry fetcher.document":     "bounded and compared with its digest; runnerd/image/manifest has the targets of documents",
	"runnerd/image/store Store.Load":              "archives: runnerd/image/archive FuzzRead",
	"runnerd/image/store Store.layerSize":         handsOn + "parseSize",
	"runnerd/image/store Store.load":              handsOn + "parseRecord",
	"runnerd/image/store mountPoints":             handsOn + "parseMounts",
	"runnerd/image/store readBlob":                "bounded and compared with its digest; runnerd/image/manifest has the targets of documents",
	"runnerd/image/store removeRoot":              handsOn + "parseRoot",
	"runnerd/image/store roots.describe":          handsOn + "parseRoot",

	"runnerd/podnet forwarding": "compares with one digit",
	"runnerd/podnet hasIPv6":    "compares with one digit",
	"runnerd/podnet set":        "only compares the current value with the new one",
	"runnerd/procfs BootID":     "an opaque text, compared",
	"runnerd/procfs Usage":      handsOn + "parseUsage",
	"runnerd/procfs procFields": "splits at zero bytes",
	"runnerd/procfs readStat":   handsOn + "parseStat",
	"runnerd/record Load":       handsOn + "Read",
	"runnerd/record Read":       handsOn + "Parse",

	"meshd/volume Controller.command":     "only calls encoding/json",
	"meshd/volume Controller.receive":     handsOn + "decode",
	"volumed identify":                    "one field of /proc, which is only compared",
	"volumed loadUsers":                   "lists its own files",
	"volumed users.sweep":                 "one number in the name of its own file",
	"volumed/disk ReadRecord":             "its own checksummed file",
	"volumed/replica Open":                "its own protobuf files",
	"volumed/replica Replica.Repair":      "only compares bytes",
	"volumed/replica Replica.loadHeaders": handsOn + "ParseHeader",
	"volumed/snapshot pass.read":          "copies file contents without interpreting them",
	"volumed/snapshot readXattrs":         "splits a list from the kernel",

	"runnerd/shim Restore":             "writes files",
	"runnerd/shim openLog":             "one number that is shown",
	"runnerd/shim shim.callExternal":   "shows the last line of a log of the runtime that the administrator chose",
	"runnerd/shim shim.inner":          "one number from the init of this release",
	"runnerd/shim shim.startExternal":  "one number from the runtime that the administrator chose",
	"runnerd/shim stageProcess.result": "one line from the stage of this release, bounded",
	"runnerd/shim writeProcess":        handsOn + "describeProcess",
	"runnerd/wasm guardedFS.Readlink":  "asks the file system about a name, see TestEscapes",
	"runnerd/wasm worker.load":         handsOn + "open",
}
