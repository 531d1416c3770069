package workload

import (
	"fmt"
	"math"
	"regexp"
	"slices"
	"strings"

	"colloid.net/internal/secret"
)

func (s *Spec) checkHealth(l *problems) {
	h := &s.Health
	const key = "health"
	l.need(h.Kind <= HealthNone, key, "kind %d is unknown, expected tcp, http, exec or none", h.Kind)
	l.need((h.Port != 0) == (h.Kind == HealthTCP || h.Kind == HealthHTTP), key,
		"port %d is invalid for this check type, expected a port with tcp and http only", h.Port)
	l.need((h.Path != "") == (h.Kind == HealthHTTP), key, "path %q is invalid for this check type, expected "+
		"a path with http only", secret.MaskQuery(h.Path))
	l.need(h.Path == "" || validRequestPath(h.Path), key,
		"path %q is invalid, expected / and printable ASCII without spaces", secret.MaskQuery(h.Path))
	l.need((len(h.Command) > 0) == (h.Kind == HealthExec), key,
		"command is invalid for this check type, expected "+
			"a command with exec only")
	l.need(h.Kind != HealthExec || s.Runtime != RuntimeWasm, key,
		"a module cannot run exec checks, expected tcp, http or none")
	validCommand := len(h.Command) > 0 && h.Command[0] != "" && !slices.ContainsFunc(h.Command, invalidText)
	l.need(len(h.Command) == 0 || validCommand, key,
		"command is invalid, expected an executable and arguments of at most %d bytes each", TextLengthMax)
	l.need(h.StartPeriodMillisecond <= healthIntervalMax, key, "start_period is too long, expected at most 1h")
	l.need(h.Kind != HealthNone || !h.hasOptions(), key, "the check is disabled, expected no options after none")
	validInterval := healthIntervalMin <= h.IntervalMillisecond && h.IntervalMillisecond <= healthIntervalMax
	l.need(h.IntervalMillisecond == 0 || validInterval, key,
		"interval is %d ms, expected 100ms to 1h", h.IntervalMillisecond)
	validTimeout := healthTimeoutMin <= h.TimeoutMillisecond && h.TimeoutMillisecond <= healthTimeoutMax
	l.need(h.TimeoutMillisecond == 0 || validTimeout, key,
		"timeout is %d ms, expected 10ms to 10m", h.TimeoutMillisecond)
}

func validRequestPath(p string) bool {
	return p[0] == '/' && !strings.ContainsFunc(p, func(r rune) bool { return r <= ' ' || r >= 0x7f })
}

// composeName matches the names that Docker Compose accepts for a project.
var composeName = regexp.MustCompile(`^[a-z0-9][a-z0-9_-]*$`)

func (s *Spec) checkPolicies(l *problems) {
	l.need(s.ProjectSpelling == "" || (s.Project != "" && composeName.MatchString(s.ProjectSpelling)), "project",
		"invalid spelling %.80q, expected the name of a Compose project", s.ProjectSpelling)
	l.need(s.Project == "" || ValidName(s.Project), "project", "invalid name %q, expected 1 to %d of a-z, 0-9 and -",
		s.Project, NameLengthMax)
	l.need(s.Restart <= RestartNever, "restart", "policy %d is unknown, expected always, on-failure or never",
		s.Restart)
	l.need(s.RestartLimit == 0 || s.Restart == RestartOnFailure, "restart", "only on-failure has a limit")
	l.need(s.Failover <= FailoverQuorum || s.Failover == FailoverAP, "failover", "policy %d is unknown, expected ap or quorum",
		s.Failover)
	l.need(s.Failover == FailoverDefault || s.Stateful, "failover",
		"only a stateful workload has a failover policy; remove this setting (no_failover keeps a replica on its host)")
	l.need(s.Failover != FailoverQuorum || s.ReplicationFactor == 0 || s.ReplicationFactor >= 3, "failover",
		"quorum with %d copies cannot survive a host failure, expected replication_factor 3 or more", s.ReplicationFactor)
	l.need(s.Failover == FailoverDefault || !s.NoFailover, "failover",
		"%v contradicts no_failover; remove one of them", s.Failover)
	lowerCase := strings.ToLower(s.Architecture) == s.Architecture
	validArchitecture := len(s.Architecture) <= 16 && validToken(s.Architecture, "") && lowerCase
	l.need(s.Architecture == "" || validArchitecture, "arch",
		"invalid architecture %q, expected for instance amd64 "+
			"or arm64", s.Architecture)
}

func (s *Spec) checkConstraints(l *problems) {
	if len(s.Constraints) > ConstraintsMax {
		l.add("constraint", ConstraintsMax, "%d constraints, expected at most %d", len(s.Constraints),
			ConstraintsMax)
		return
	}

	for i, c := range s.Constraints {
		if !validLabel(c.Label) || !validLabel(c.Value) {
			l.add("constraint", i, "invalid label %q or value %q, expected 1 to %d letters, digits, _ . - / each",
				c.Label, c.Value, labelLengthMax)
		}
		if slices.Contains(s.Constraints[:i], c) {
			l.add("constraint", i, "constraint on %s is given twice; remove one", c.Label)
		}
	}
}

// CheckLabel returns an error unless text is a NAME=VALUE cell label that a constraint could match.
func CheckLabel(text string) error {
	name, value, ok := strings.Cut(text, "=")
	if !ok || !validLabel(name) || !validLabel(value) {
		return fmt.Errorf("invalid label %q: expected NAME=VALUE with 1 to %d letters, digits, _ . - / in both", text,
			labelLengthMax)
	}
	return nil
}

func validLabel(text string) bool { return len(text) <= labelLengthMax && validToken(text, "_.-/") }

func (s *Spec) checkLimits(l *problems) {
	l.need(s.CPUMillicores <= CPUMillicoresMax, "cpu", "%d millicores, expected at most %d", s.CPUMillicores,
		CPUMillicoresMax)
	l.need(s.MemoryMiB <= MemoryMiBMax, "mem", "%d mb, expected at most %d", s.MemoryMiB, MemoryMiBMax)
	l.need(s.MemoryMiB <= math.MaxUint16 || s.MemoryMiB%memoryUnitMiB == 0, "mem",
		"%d mb cannot be represented exactly, expected a multiple of %d mb above %d mb", s.MemoryMiB, memoryUnitMiB,
		math.MaxUint16)
	l.need(s.PidsMax <= PidsLimitMax, "pids", "%d processes, expected at most %d", s.PidsMax, PidsLimitMax)
	l.need(s.StopGraceSeconds <= StopGraceSecondsMax, "stop_grace", "%d s, expected at most %d s",
		s.StopGraceSeconds,
		StopGraceSecondsMax)
}
