package workload

import (
	"encoding/hex"
	"math"
	"net/netip"
	"slices"
	"strings"

	"colloid.net/internal/workload/syntax"
)

// keySyntax describes a configuration key's syntax and how it is stored in the Spec.
type keySyntax struct {
	usage       string // arguments as in docs/reference/workloads.md
	least, most int    // number of arguments
	repeats     bool   // may be repeated
	read        func(*blockReader, *syntax.Statement)
}

// many means that only the spec size limits the number of arguments.
const many = math.MaxInt

// keys lists the keys allowed in a block. It is set in init to avoid an initialization cycle.
var keys map[string]keySyntax

func init() {
	keys = map[string]keySyntax{
		"image":              {"REFERENCE", 1, 1, false, readImage},
		"module":             {"URL", 1, 1, false, readRuntime(RuntimeWasm)},
		"process":            {"/ABSOLUTE/PATH", 1, 1, false, readRuntime(RuntimeProcess)},
		"sha256":             {"64-HEX-DIGITS", 1, 1, false, readSHA256},
		"command":            {"WORD...", 1, many, false, readCommand},
		"args":               {"WORD...", 1, many, false, readArguments},
		"env":                {"NAME VALUE", 1, 2, true, readEnvironment},
		"secret":             {secretUsage, 4, 4, true, readSecret},
		"file":               {fileUsage, 4, 6, true, readFile},
		"env_digest":         {"64-HEX-DIGITS", 1, 1, false, readEnvironmentDigest},
		"replicas":           {"NUMBER|all", 1, 1, false, readReplicas},
		"port":               {"[[ADDRESS:]HOST:]CONTAINER[/udp] [mode=host]", 1, 2, true, readPort},
		"vip":                {vipUsage, 1, 5, true, readVIP},
		"ingress":            {ingressUsage, 1, 4 + routeRulesMax, true, readIngress},
		"proxy_protocol":     {"true|false", 1, 1, false, readProxyProtocol},
		"network":            {"NAME...", 1, many, false, readNetworks},
		"network_mode":       {networkModeUsage, 1, 2, false, readNetworkMode},
		"alias":              {"NAME [network=NAME]", 1, 2, true, readAlias},
		"cpu":                {"500m|2|1.5", 1, 1, false, readCPU},
		"mem":                {"256mb|1gb", 1, 1, false, readMemory},
		"disk":               {"512mb|10gb", 1, 1, false, readDisk},
		"pids":               {"NUMBER", 1, 1, false, readPids},
		"volume":             {volumeUsage, 2, 15, true, readVolume},
		"mount":              {hostMountUsage, 2, 5, true, readHostMount},
		"project":            {"NAME [SPELLING]", 1, 2, false, readProject},
		"group":              {"NAME", 1, 1, false, readGroup},
		"replication":        {"sync|snapshot", 1, 1, false, readReplication},
		"replication_factor": {"NUMBER", 1, 1, false, readReplicationFactor},
		"capabilities":       {"NAME[,NAME...]", 1, 1, false, readCapabilities},
		"deterministic":      {"true|false", 1, 1, false, readDeterministic},
		"oversubscribe":      {"true|false", 1, 1, false, readOversubscribe},
		"no_failover":        {"true|false", 1, 1, false, readNoFailover},
		"read_only":          {"true|false", 1, 1, false, readReadOnly},
		"failover":           {"ap|quorum", 1, 1, false, readFailover},
		"failover_after":     {"2m", 1, 1, false, readFailoverAfter},
		"max_loss":           {"5m", 1, 1, false, readMaxLoss},
		"health":             {healthUsage, 1, many, false, readHealth},
		"restart":            {"always|on-failure[:N]|never", 1, 1, false, readRestart},
		"journal":            {"NAME [TAG]", 1, 2, false, readJournal},
		"discard_output":     {"true|false", 1, 1, false, readDiscardOutput},
		"update":             {updateUsage, 1, 5, false, readUpdate},
		"constraint":         {"LABEL=VALUE|LABEL!=VALUE", 1, 1, true, readConstraint},
		"arch":               {"amd64|arm64", 1, 1, false, readArchitecture},
		"stop_grace":         {"10s", 1, 1, false, readStopGrace},
		"user":               {"NAME[:GROUP]", 1, 1, false, readUser},
		"priority":           {"NUMBER", 1, 1, false, readPriority},
		"extension":          {"HEX", 1, 1, true, readExtension},
		"workdir":            {"/PATH", 1, 1, false, readWorkDir},
		"hostname":           {"NAME", 1, 1, false, readHostname},
		"dns":                {"ADDRESS...", 1, many, false, readDNS},
		"dns_search":         {"DOMAIN...", 1, many, false, readDNSSearch},
		"extra_host":         {"NAME ADDRESS|" + HostGateway, 2, 2, true, readExtraHost},
		"dns_options":        {"OPTION...", 1, many, false, readDNSOptions},
		"domainname":         {"NAME", 1, 1, false, readDomainName},
		"group_add":          {"GROUP...", 1, many, false, readGroups},
		"unset_env":          {"NAME", 1, 1, true, readUnsetVariable},
		"docker_compatible":  {"true|false", 1, 1, false, readDockerCompatible},
		"image_volumes":      {"/PATH...", 1, many, false, readImageVolumes},
		"reserve_cpu":        {"500m|2|1.5", 1, 1, false, readReservedCPU},
		"reserve_mem":        {"256mb|1gb", 1, 1, false, readReservedMemory},
		"init":               {"true|false", 1, 1, false, readInit},
		"shm_size":           {"64mb", 1, 1, false, readShmSize},
		"tmpfs":              {tmpfsUsage, 1, 6, true, readTmpfs},
		"ulimit":             {"NAME SOFT[:HARD]", 1, 2, true, readUlimit},
		"sysctl":             {"NAME VALUE", 1, 2, true, readSysctl},
		"cap_add":            {"NAME...", 1, many, false, readCapAdd},
		"cap_drop":           {"NAME...", 1, many, false, readCapDrop},
		"dropped":            {"PRIVILEGE...", 1, many, false, readDropped},
		"device":             {deviceUsage, 1, 3, true, readDevice},
		"stop_signal":        {"SIGNAL", 1, 1, false, readStopSignal},
		"schedule":           {"CRON", 1, 5, false, readSchedule},
		"time_zone":          {"Europe/Berlin", 1, 1, false, readTimeZone},
		"timeout":            {"1h", 1, 1, false, readTimeout},
		"accepted":           {"NAME...", 1, many, false, readAccepted},
		"avoid":              {"NAME...", 1, many, false, readAvoid},
		"depends_on":         {dependsOnUsage, 1, 3, true, readDependsOn},
	}
}

// Repeats reports whether a key may appear more than once in a block.
func Repeats(key string) bool { return keys[key].repeats }

func readProject(r *blockReader, s *syntax.Statement) {
	r.spec.Project = s.Arguments[0].Text
	if len(s.Arguments) > 1 {
		r.spec.ProjectSpelling = s.Arguments[1].Text
	}
}

// place records the position of the statement that added the latest list entry.
func (r *blockReader) place(s *syntax.Statement) {
	r.places[s.Name] = append(r.places[s.Name], s.Position)
}

// expected reports an invalid argument and the expected form.
func (r *blockReader) expected(word syntax.Word, what string) {
	r.fail(word.Position, "unexpected %s, expected %s", syntax.Quote(word.Text), what)
}

// number parses an integer in the range [least, most].
func (r *blockReader) number(word syntax.Word, least, most uint64, what string) uint64 {
	value, ok := number(word.Text, most)
	if !ok || value < least {
		r.expected(word, what)
		return 0
	}
	return value
}

func (r *blockReader) hex(word syntax.Word, dst []byte, what string) {
	raw, err := hex.DecodeString(word.Text)
	if err != nil || len(raw) != len(dst) {
		r.expected(word, what)
		return
	}
	copy(dst, raw)
}

// choice returns the index of word in choices.
func (r *blockReader) choice(word syntax.Word, choices ...string) int {
	index := slices.Index(choices, word.Text)
	if index < 0 {
		last := len(choices) - 1
		r.expected(word, strings.Join(choices[:last], ", ")+" or "+choices[last])
	}
	return max(index, 0)
}

// run sets the runtime and image. A block may set them only once.
func (r *blockReader) run(s *syntax.Statement, runtime Runtime, image string) {
	if r.spec.Runtime != 0 {
		r.fail(s.Position, "%s conflicts with %s, expected only one of them", s.Name, runtimeKey(r.spec.Runtime))
		return
	}
	r.spec.Runtime, r.spec.Image = runtime, image
}

func readRuntime(runtime Runtime) func(*blockReader, *syntax.Statement) {
	return func(r *blockReader, s *syntax.Statement) { r.run(s, runtime, s.Arguments[0].Text) }
}

// readImage splits REFERENCE@sha256:HEX, so that the digest takes 32 bytes and not 71.
func readImage(r *blockReader, s *syntax.Statement) {
	word := s.Arguments[0]
	reference, digest, pinned := strings.Cut(word.Text, "@")
	r.run(s, RuntimeOCI, reference)
	if !pinned {
		return
	}
	if first, given := r.first["sha256"]; given {
		r.fail(word.Position, "digest is given twice (first on line %d); remove one", first.Line)
		return
	}

	r.first["sha256"] = s.Position
	hexDigits, ok := strings.CutPrefix(digest, "sha256:")
	if !ok {
		r.expected(word, "REFERENCE@sha256:64-HEX-DIGITS")
		return
	}

	word.Text = hexDigits
	r.hex(word, r.spec.ImageDigest[:], "64 hexadecimal digits after @sha256:")
}

func readSHA256(r *blockReader, s *syntax.Statement) {
	r.hex(s.Arguments[0], r.spec.ImageDigest[:], "64 hexadecimal digits")
}

func readEnvironmentDigest(r *blockReader, s *syntax.Statement) {
	r.hex(s.Arguments[0], r.spec.EnvironmentDigest[:], "64 hexadecimal digits")
}

func texts(words []syntax.Word) []string {
	list := make([]string, len(words))
	for i, word := range words {
		list[i] = word.Text
	}
	return list
}

func readCommand(r *blockReader, s *syntax.Statement)   { r.spec.Command = texts(s.Arguments) }
func readArguments(r *blockReader, s *syntax.Statement) { r.spec.Arguments = texts(s.Arguments) }

func readEnvironment(r *blockReader, s *syntax.Statement) {
	name, value, ok := r.assignment(s)
	if !ok {
		return
	}
	if !validVariable(name.Text) {
		r.expected(name, "the name of a variable: letters, digits and _")
		return
	}

	r.env = append(r.env, variable{name.Text, name.Text + "=" + value, s.Position})
	if slices.ContainsFunc(r.env[:len(r.env)-1], func(v variable) bool { return v.name == name.Text }) {
		r.fail(name.Position, "variable %s is given twice; remove one", name.Text)
	}
}

func readReplicas(r *blockReader, s *syntax.Statement) {
	r.spec.EveryCell = s.Arguments[0].Text == "all"
	if r.spec.EveryCell {
		return
	}
	r.spec.Replicas = uint16(r.number(s.Arguments[0], 0, math.MaxUint16, "a number from 0 to 65535"))
}

// cutProtocol removes a /udp or /tcp suffix.
func cutProtocol(text string) (string, Protocol) {
	if port, udp := strings.CutSuffix(text, "/udp"); udp {
		return port, UDP
	}
	return strings.TrimSuffix(text, "/tcp"), TCP
}

const vipUsage = "ADDRESS:PORT[/udp] [mode=l2|l3|both|hook] [path=tunnel|dsr|nat] [target=PORT] [to=edges]"

func readVIP(r *blockReader, s *syntax.Statement) {
	word := s.Arguments[0]
	text, protocol := cutProtocol(word.Text)
	address, err := netip.ParseAddrPort(text)
	if err != nil || address.Port() == 0 || address.Addr().Zone() != "" {
		r.expected(word, "ADDRESS:PORT[/udp] with an IPv6 address in brackets, for instance 10.0.0.100:80")
		return
	}

	vip := VIP{Address: address.Addr().As16(), Port: address.Port(), Protocol: protocol}
	r.options(s.Arguments[1:], vipUsage, func(name string, value syntax.Word) bool {
		switch name {
		case "mode":
			vip.Mode = uint8(r.choice(value, "l2", "l3", "both", "hook")) + 1
		case "path":
			vip.Path = uint8(r.choice(value, "dsr", "nat", "tunnel")) + 1
		case "to":
			vip.Edges = r.choice(value, "instances", "edges") == 1
		case "target":
			vip.Target = uint16(r.number(value, 1, math.MaxUint16, "a port from 1 to 65535"))
		default:
			return false
		}

		return true
	})

	r.place(s)
	r.spec.VIPs = append(r.spec.VIPs, vip)
}

// options parses NAME=VALUE arguments and rejects repeated names. set reports whether a name is known.
func (r *blockReader) options(words []syntax.Word, usage string, set func(string, syntax.Word) bool) {
	seen := make(map[string]bool)
	for _, word := range words {
		name, value, assigned := strings.Cut(word.Text, "=")
		if seen[name] {
			r.fail(word.Position, "option %s is given twice; remove one", name)
			continue
		}

		seen[name] = true
		valueWord := word
		valueWord.Text = value
		if !assigned || !set(name, valueWord) {
			r.expected(word, usage)
		}
	}
}

func readCPU(r *blockReader, s *syntax.Statement) {
	r.spec.CPUMillicores = r.millicores(s.Arguments[0])
}

func (r *blockReader) millicores(word syntax.Word) uint32 {
	value, ok := parseCPU(word.Text)
	if !ok || value == 0 {
		r.expected(word, "thousandths of a core as in 500m, or cores as in 2 or 1.5")
	}
	return value
}

func readMemory(r *blockReader, s *syntax.Statement) { r.spec.MemoryMiB = r.mebibytes(s.Arguments[0]) }
func readDisk(r *blockReader, s *syntax.Statement)   { r.spec.DiskMiB = r.mebibytes(s.Arguments[0]) }

func (r *blockReader) mebibytes(word syntax.Word) uint32 {
	value, ok := parseSize(word.Text)
	if !ok || value == 0 {
		r.expected(word, "a size as in 256mb or 1gb (1mb = 1048576 bytes)")
	}
	return value
}

func readPids(r *blockReader, s *syntax.Statement) {
	r.spec.PidsMax = uint32(r.number(s.Arguments[0], 1, PidsLimitMax, "a number from 1 to 4194304"))
}

func readReplicationFactor(r *blockReader, s *syntax.Statement) {
	r.spec.ReplicationFactor = uint8(r.number(s.Arguments[0], 1, ReplicationFactorMax, "a number from 1 to 16"))
}

func readCapabilities(r *blockReader, s *syntax.Statement) {
	word := s.Arguments[0]
	for name := range strings.SplitSeq(word.Text, ",") {
		bit := CapabilityOf(name)
		if bit == 0 || r.spec.Capabilities&bit != 0 {
			r.expected(word, "names separated by commas, each once: "+CapabilityNames(CapabilitiesKnown))
			return
		}
		r.spec.Capabilities |= bit
	}
}

func readDeterministic(r *blockReader, s *syntax.Statement) {
	r.spec.Deterministic = r.boolean(s.Arguments[0])
}

func readOversubscribe(r *blockReader, s *syntax.Statement) {
	r.spec.Oversubscribe = r.boolean(s.Arguments[0])
}

func readNoFailover(r *blockReader, s *syntax.Statement) {
	r.spec.NoFailover = r.boolean(s.Arguments[0])
}

func readReadOnly(r *blockReader, s *syntax.Statement) {
	r.spec.ReadOnlyRoot = r.boolean(s.Arguments[0])
}

func (r *blockReader) boolean(word syntax.Word) bool { return r.choice(word, "true", "false") == 0 }

// assignment reads the arguments "NAME VALUE" or "NAME=VALUE".
func (r *blockReader) assignment(s *syntax.Statement) (name syntax.Word, value string, ok bool) {
	name = s.Arguments[0]
	name.Text, value, ok = strings.Cut(name.Text, "=")
	switch {
	case len(s.Arguments) == 2 && ok:
		r.fail(name.Position, "%s has two values, expected NAME VALUE or one NAME=VALUE", name.Text)
		return name, "", false
	case len(s.Arguments) == 2:
		return name, s.Arguments[1].Text, true
	case !ok:
		r.fail(s.End, "%s has no value, expected %s %s", s.Name, s.Name, keys[s.Name].usage)
	}

	return name, value, ok
}
