package workload

import (
	"math"
	"net/netip"
	"slices"
	"strings"

	"pgregory.net/rapid"
)

// full returns a valid spec with every field set.
func full() *Spec {
	return &Spec{
		Runtime: RuntimeOCI, Stateful: true, Oversubscribe: true, Replicas: 3,
		CPUMillicores: 70000, MemoryMiB: 65552, Image: "docker.io/redis:7", ImageDigest: [32]byte{1, 31: 2},
		Ports: []Port{{Host: 80, Container: 8080}, {Host: 0, Container: 53, Protocol: UDP}},
		VIPs: []VIP{vip("10.0.0.100:80", 8080, VIPModeBoth, VIPPathDSR, TCP), vip("[fd00::1]:53", 0,
			0, 0, UDP)},
		Networks: []string{"a", "b"}, Aliases: []Alias{{"db", "a"}}, Ingress: []Ingress{{"a", "/b", 80, TLSLocal, 5, 0, []RouteRule{{"header.A", "b c"}}}},
		Volumes:           []Volume{{Name: "data", MountPath: "/data", VolumeOptions: VolumeOptions{5, 2, 900, 64, 48, false}}},
		Group:             "shop",
		ReplicationFactor: 3, Command: []string{"redis-server"}, Arguments: []string{"--save", ""},
		Environment: []string{"A=1", "B="}, EnvironmentDigest: [32]byte{3},
		Health: Health{Kind: HealthExec, Command: []string{"redis-cli", "interval=1s"},
			IntervalMillisecond: 5000, TimeoutMillisecond: 500, FailuresMax: 5},
		Restart: RestartOnFailure, Update: Update{UnavailableMax: 2, MinReadySeconds: 10, AutoRollback: true}, Failover: FailoverQuorum,
		FailoverAfterSeconds: 60, MaxLossSeconds: 90,
		Architecture: "arm64", StopGraceSeconds: 30, User: "999:999", Priority: -5,
		Constraints: []Constraint{{"zone", "a", false}, {"disk/kind", "hdd", true}},
		PidsMax:     100, DiskMiB: 1024, ReadOnlyRoot: true,
		UnknownInformative: [][]byte{{0x40, 2, 7, 7}},
	}
}

func vip(address string, target uint16, mode, path uint8, protocol Protocol) VIP {
	a := netip.MustParseAddrPort(address)
	return VIP{a.Addr().As16(), a.Port(), target, mode, path, protocol, false}
}

// sometimes draws a value in a third of the cases, so that specs stay small enough.
func sometimes[T any](t *rapid.T, name string, value *rapid.Generator[T]) (drawn T) {
	if rapid.IntRange(0, 2).Draw(t, name+"?") == 0 {
		drawn = value.Draw(t, name)
	}
	return drawn
}

func listOf[T any](t *rapid.T, name string, most int, value *rapid.Generator[T]) []T {
	list := rapid.SliceOfN(value, 0, most).Draw(t, name)
	if len(list) == 0 {
		return nil
	}
	return list
}

var (
	anyText  = rapid.StringOfN(rapid.RuneFrom([]rune("a1=${}\\\"# \n\t\x1bü\u202e;")), 0, 12, 40)
	anyToken = rapid.StringMatching(`[a-z0-9_][a-z0-9_.-]{0,6}`)
	anyName  = rapid.StringMatching(`[a-z0-9-]{1,8}`)
	anyPath  = rapid.Map(anyText, func(text string) string {
		return "/" + strings.Map(func(r rune) rune {
			if r < ' ' || r == 0x7f {
				return -1
			}
			return r
		}, text) + "x"
	})
)

// drawSpec generates a valid key and Spec.
func drawSpec(t *rapid.T) (string, *Spec) {
	kind := rapid.SampledFrom([]Kind{KindSpread, KindStateful, KindWasm}).Draw(t, "kind")
	s := &Spec{
		Stateful: kind == KindStateful,
		Replicas: rapid.Uint16().Draw(t, "replicas"),
	}

	drawRuntime(t, kind, s)
	drawNetwork(t, s)
	s.NoFailover = rapid.Bool().Draw(t, "no failover")
	s.Oversubscribe = rapid.Bool().Draw(t, "oversubscribe")
	s.CPUMillicores = sometimes(t, "cpu", rapid.Uint32Range(0, CPUMillicoresMax))

	s.MemoryMiB = sometimes(t, "memory", rapid.Uint32Range(0, MemoryMiBMax))
	if s.MemoryMiB > math.MaxUint16 {
		s.MemoryMiB &^= memoryUnitMiB - 1
	}
	if sometimes(t, "pinned", rapid.Just(true)) {
		drawBytes(t, "digest", s.ImageDigest[:])
	}

	if sometimes(t, "has secrets", rapid.Just(true)) {
		drawBytes(t, "environment", s.EnvironmentDigest[:])
	}

	drawWords(t, s)
	drawPolicies(t, s)
	for _, kind := range slices.Sorted(slices.Values(listOf(t, "unknown", 2, rapid.ByteRange(tlvEdition+1, 0x7f).Filter(preservedType)))) {
		value := rapid.SliceOfN(rapid.Byte(), 0, 5).Draw(t, "value")
		s.UnknownInformative = append(s.UnknownInformative, append([]byte{kind, byte(len(value))}, value...))
	}

	key := Key(kind, anyName.Draw(t, "name"))
	if err := s.Validate(); err != nil {
		t.Skip(err)
	}

	return key, s
}

func drawBytes(t *rapid.T, name string, dst []byte) {
	copy(dst, rapid.SliceOfN(rapid.Byte(), len(dst), len(dst)).Draw(t, name))
}

func drawRuntime(t *rapid.T, kind Kind, s *Spec) {
	runtimes := []Runtime{RuntimeOCI, RuntimeProcess, RuntimeWasm}
	switch kind {
	case KindSpread:
		runtimes = runtimes[:2]
	case KindWasm:
		runtimes = runtimes[2:]
	}

	s.Runtime = rapid.SampledFrom(runtimes).Draw(t, "runtime")
	switch s.Runtime {
	case RuntimeOCI:
		s.Image = rapid.StringMatching(`[a-z]{1,6}(\.io:5000)?/[a-z]{1,9}(:[0-9.]{1,4})?`).Draw(t, "image")
		s.Command = listOf(t, "command", 2, rapid.Map(anyText, func(text string) string { return "c" + text }))
	case RuntimeProcess:
		s.Image = anyPath.Draw(t, "program")
	case RuntimeWasm:
		s.Image = rapid.StringMatching(`https?://[a-z]{1,6}(:80)?/[a-z./]{0,9}(\?a=b;c)?`).Draw(t, "module")
		s.Deterministic = rapid.Bool().Draw(t, "deterministic")
		s.Capabilities = rapid.Uint32Range(0, CapabilitiesKnown).Draw(t, "capabilities")
		if s.Deterministic {
			s.Capabilities &^= CapabilitiesNondeterministic
		}
	}
}

func drawNetwork(t *rapid.T, s *Spec) {
	protocol := rapid.SampledFrom([]Protocol{TCP, UDP})
	port := rapid.Uint16Range(1, math.MaxUint16)
	s.Ports = listOf(t, "ports", 3, rapid.Custom(func(t *rapid.T) Port {
		p := Port{sometimes(t, "host", port), port.Draw(t, "container"), protocol.Draw(t, "protocol"), netip.Addr{}, 0, false, false, false, 0}
		p.HostMode = p.Host != 0 && rapid.Bool().Draw(t, "mode=host")
		if s.Runtime == RuntimeOCI && p.Host != 0 {
			p.Following = rapid.Uint16Range(0, min(200, math.MaxUint16-max(p.Host, p.Container))).Draw(t, "following")
			p.Families = Families(rapid.IntRange(0, int(BothFamilies)).Draw(t, "families"))
		}
		if s.Runtime == RuntimeProcess || s.Runtime == RuntimeWasm && p.Host == 0 {
			p.Host = p.Container
		}
		p.Auto = s.Runtime == RuntimeProcess && p.Protocol == TCP && rapid.Bool().Draw(t, "auto")

		return p
	}))

	s.VIPs = listOf(t, "vips", 2, rapid.Custom(func(t *rapid.T) VIP {
		address := rapid.SampledFrom([]string{"10.0.0.1", "192.0.2.7", "fd00::1", "2001:db8::7"}).Draw(t,
			"address")
		return VIP{
			Address: netip.MustParseAddr(address).As16(), Port: port.Draw(t, "port"),
			Target: sometimes(t, "target", port), Mode: rapid.Uint8Range(0, VIPModeHook).Draw(t, "mode"),
			Path: rapid.Uint8Range(0, 2).Draw(t, "path"), Protocol: protocol.Draw(t, "protocol"),
		}
	}))
}

func drawWords(t *rapid.T, s *Spec) {
	s.Arguments = listOf(t, "arguments", 3, anyText)
	for _, name := range slices.Sorted(slices.Values(rapid.SliceOfNDistinct(
		rapid.StringMatching(`[A-Z_][A-Z0-9_]{0,3}`), 0, 3, rapid.ID[string]).Draw(t, "variables"))) {
		s.Environment = append(s.Environment, name+"="+anyText.Draw(t, "value"))
	}

	s.User = sometimes(t, "user", anyToken)
	s.Architecture = sometimes(t, "arch", rapid.SampledFrom([]string{"amd64", "arm64", "riscv64"}))
	s.Constraints = listOf(t, "constraints", 2, rapid.Custom(func(t *rapid.T) Constraint {
		return Constraint{anyToken.Draw(t, "label"), anyToken.Draw(t, "value"), rapid.Bool().Draw(t, "negate")}
	}))
	if !s.Stateful {
		return
	}

	s.Failover = rapid.SampledFrom([]Failover{FailoverDefault, FailoverQuorum, FailoverAP}).Draw(t, "failover")
	if s.NoFailover {
		s.Failover = 0 // any other value contradicts no_failover
	}
	s.ReplicationFactor = rapid.Uint8Range(0, ReplicationFactorMax).Draw(t, "factor")
	s.Volumes = listOf(t, "volumes", 2, rapid.Custom(func(t *rapid.T) Volume {
		return Volume{anyName.Draw(t, "volume"), anyPath.Draw(t, "path"), VolumeOptions{
			rapid.Uint16Range(0, VolumeEveryMax).Draw(t, "every"), rapid.Uint8().Draw(t, "keep"),
			rapid.Uint32Range(0, VolumeFreezeMax).Draw(t, "freeze"), rapid.Uint32Range(0, 1<<20).Draw(t, "size"),
			rapid.Uint16Range(0, VolumeHistoryMax).Draw(t, "history"), false,
		}, VolumeOrigin{rapid.SampledFrom([]Anonymity{NotAnonymous, AnonymousFile, AnonymousImage}).Draw(t, "origin"), rapid.SampledFrom([]string{"", "a"}).Draw(t, "alias")},
			rapid.Bool().Draw(t, "read only") && s.Runtime == RuntimeOCI, false, 0, false, "", false}
	}))
	if len(s.Volumes) > 0 && rapid.Bool().Draw(t, "shared") {
		s.Group = anyName.Draw(t, "group")
	}
}

func drawPolicies(t *rapid.T, s *Spec) {
	h := &s.Health
	h.Kind = HealthKind(rapid.Uint8Range(0, 4).Draw(t, "health"))
	switch h.Kind {
	case HealthHTTP:
		h.Path = rapid.StringMatching(`/[!-~]{0,9}`).Draw(t, "path")
		h.Port = rapid.Uint16Range(1, math.MaxUint16).Draw(t, "port")
	case HealthTCP:
		h.Port = rapid.Uint16Range(1, math.MaxUint16).Draw(t, "port")
	case HealthExec:
		words := rapid.OneOf(anyText, rapid.SampledFrom([]string{"interval=1s", "failures=", "timeout=x y"}))
		h.Command = append([]string{"c"}, listOf(t, "command", 2, words)...)
	}

	if h.Kind != HealthNone {
		h.IntervalMillisecond = sometimes(t, "interval", rapid.Uint32Range(healthIntervalMin, healthIntervalMax))
		h.TimeoutMillisecond = sometimes(t, "timeout", rapid.Uint32Range(healthTimeoutMin, healthTimeoutMax))
		h.FailuresMax = sometimes(t, "failures", rapid.Uint8())
	}

	s.Restart = RestartPolicy(rapid.Uint8Range(0, 2).Draw(t, "restart"))
	s.Update.UnavailableMax = sometimes(t, "unavailable", rapid.Uint8())
	s.Update.StopFirst = sometimes(t, "stop first", rapid.Bool())
	s.Update.MinReadySeconds = sometimes(t, "ready", rapid.Uint16())
	s.Update.AutoRollback = rapid.Bool().Draw(t, "rollback")
	s.Update.DeadlineSeconds = sometimes(t, "deadline", rapid.Uint16())
	s.StopGraceSeconds = sometimes(t, "grace", rapid.Uint16Range(0, StopGraceSecondsMax))
	s.Priority = sometimes(t, "priority", rapid.Int8())
	s.PidsMax = sometimes(t, "pids", rapid.Uint32Range(0, PidsLimitMax))
	s.DiskMiB = sometimes(t, "disk", rapid.Uint32())
	s.ReadOnlyRoot = rapid.Bool().Draw(t, "read only")
}

// fullJob sets the fields that full leaves out.
func fullJob() *Spec {
	return &Spec{
		Journal: Journal{Name: "report-{number}", Tag: "cron"},
		Runtime: RuntimeOCI, Image: "a", Replicas: 1, Project: "shop", ProjectSpelling: "shop_", Accepted: []string{"local-logs", "no-updates"},
		Job: true, Restart: RestartNever, TimeZone: "Europe/Berlin", TimeoutSeconds: 3600,
		Schedule:  "@daily",
		EveryCell: true, DependsOn: []Dependency{{Name: "db", Condition: ConditionHealthy}}, Avoid: []string{"db"}, StopSignal: 3,
		NetworkMode: NetworkHost, HostNetwork: "a",
		Container: Container{
			ShmMiB: 128, Tmpfs: []Tmpfs{{Path: "/t", SizeMiB: 1, Mode: 0o700}}, Ulimits: []Ulimit{{"core", 1, Unlimited}}, WorkDir: "/w",
			Hostname: "h", Init: true, Sysctls: []string{"kernel.sem=1"}, CapAdd: []string{"KILL"}, CapDrop: []string{"ALL"},
			Devices: []Device{{"/dev/a", "/dev/b", true}},
			DNS:     []string{"::1"}, DNSSearch: []string{"a"}, ExtraHosts: []string{"a=::1"},
		},
	}
}

// fullService sets the fields that Compose services use.
func fullService() *Spec {
	return &Spec{
		Runtime: RuntimeOCI, Image: "a", Replicas: 1,
		Restart: RestartOnFailure, RestartLimit: 2, DiscardsOutput: true,
		EnvironmentDigest: [32]byte{3}, Edit: Edit{Release: [32]byte{4}, Files: [32]byte{3}, Base: 5},
		DockerCompatible: true, Reserve: Reservation{1, 2}, ImageVolumes: []string{"/v"},
		MayBeTask: true, Spellings: []Spelling{{true, "a-b", "a_b"}},
		Edition: 1, Direct: true, Incarnation: 1, Recreation: 1, HasImplicitVolumes: true, LastCells: []uint64{0, 7}, MovedImage: MovedImage{[32]byte{1}, [32]byte{2}},
		HostMounts: []HostMount{{Path: "/etc/localtime", Target: "/t", ReadOnly: true}},
		Container: Container{
			Groups: []string{"a"}, DomainName: "a", DNSOptions: []string{"rotate"}, UnsetVariables: []string{"A"}, Dropped: []string{"BPF"},
		},
	}
}
