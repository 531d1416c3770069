package policy

import (
	"encoding/hex"
	"os"
	"os/user"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"colloid.net/internal/policyfile/keyword"
	"colloid.net/internal/workload/syntax"
)

// Parse parses a policy. The error lists each problem with its line.
func Parse(file string, source []byte) (*Policy, error) {
	p := &parser{policy: Empty()}
	p.policy.paths = map[string]int{}

	if err := p.keywords().Parse(file, source); err != nil {
		return nil, err
	}
	return p.policy, nil
}

// parser builds a Policy. Its methods report problems with errorf, so that each can point at the argument at fault.
type parser struct {
	policy *Policy
	errors syntax.Errors // of the current statement

	offeredBytes int // see mayOffer
}

func (p *parser) errorf(at syntax.Position, format string, arguments ...any) {
	p.errors.Add(syntax.Errorf(at, format, arguments...))
}

// declare adds a keyword whose function reports problems with errorf.
func (p *parser) declare(t *keyword.Table, name string, set func(*syntax.Statement)) *keyword.Entry {
	return t.Statement(name, func(s *syntax.Statement) error {
		enclosing := p.errors
		defer func() { p.errors = enclosing }()

		p.errors = nil
		set(s)
		return p.errors.Err()
	})
}

// block applies the statements in the block of s.
func (p *parser) block(t *keyword.Table, s *syntax.Statement) {
	for _, problem := range t.Apply(s.Body) {
		p.errors.Add(problem)
	}
}

func (p *parser) keywords() *keyword.Table {
	t := new(keyword.Table)
	policy := p.policy

	p.declare(t, "process", p.process).Repeatable()
	p.declare(t, "wasm", p.wasm)
	p.declare(t, "containers", func(s *syntax.Statement) { policy.Containers.Denied = !p.anyOrNone(s) })
	p.declare(t, "path", p.pathGrant).Repeatable()
	p.declare(t, "share", p.share).Repeatable()
	p.declare(t, "device", p.device).Repeatable()
	p.declare(t, "capability", p.capability).Repeatable()
	p.declare(t, "sysctl", p.sysctl).Repeatable()

	p.declare(t, "host_network", p.hostNetwork).Repeatable()
	p.declare(t, "pod_network", p.podNetwork)
	t.Value("pod_bridge", func(name string) error {
		policy.Containers.Network.Bridge = name
		return CheckBridge(name)
	})
	t.Bool("allow_metadata", &policy.Containers.Network.Metadata)
	p.declare(t, "allow_host_port", p.hostPort).Repeatable()
	p.declare(t, "port_min", func(s *syntax.Statement) { policy.PortMin = uint16(p.number(s, "a port", 1, 65535, units{})) })

	p.declare(t, "registry", p.registry).Repeatable()
	p.declare(t, "image_allow", func(s *syntax.Statement) { p.images(s, &policy.ImagesAllowed) }).Repeatable()
	p.declare(t, "image_deny", func(s *syntax.Statement) { p.images(s, &policy.ImagesDenied) }).Repeatable()
	p.declare(t, "share_images", p.sharing)

	p.declare(t, "exec", p.exec).Repeatable()
	p.declare(t, "operator", p.operator).Repeatable()

	t.Bool("allow_unlimited", &policy.AllowUnlimited)
	p.declare(t, "instances", func(s *syntax.Statement) {
		policy.Instances = int(p.number(s, "a number", 0, InstancesMax, units{}))
	})
	p.declare(t, "cpu", func(s *syntax.Statement) {
		policy.CPUMillicores = uint32(p.number(s, "millicores as in 1500m", 1, 1<<30, units{"m": 1}))
	})
	t.Size("memory", 1<<20, 1<<51, func(bytes int64) { policy.MemoryMiB = uint32(bytes >> 20) })

	t.Size("log_rate", 0, 1<<30, func(bytes int64) { policy.LogRate = int(bytes) })
	t.Bool("audit_arguments", &policy.AuditsArguments)
	t.Bool("log_journal", &policy.Journal)
	t.Duration("log_retention", &policy.LogRetention, time.Minute, 365*24*time.Hour)

	return t
}

// path returns the one argument of a statement, which must be a clean absolute path.
func (p *parser) path(s *syntax.Statement, expected string) string {
	word := p.word(s, expected)
	if word == nil {
		return ""
	}

	if !filepath.IsAbs(word.Text) || filepath.Clean(word.Text) != word.Text {
		p.errorf(word.Position, "%s %s is not a clean absolute path", s.Name, syntax.Quote(word.Text))
	}
	return word.Text
}

// words returns the arguments of a statement that needs at least one, and no block.
func (p *parser) words(s *syntax.Statement) []syntax.Word {
	if s.Block || len(s.Arguments) == 0 {
		p.errorf(s.Position, "%s needs an argument and no block", s.Name)
		return nil
	}
	return s.Arguments
}

// word returns the one argument of a statement without a block.
func (p *parser) word(s *syntax.Statement, expected string) *syntax.Word {
	if s.Block || len(s.Arguments) != 1 {
		p.errorf(s.Position, "%s has %d arguments, expected %s", s.Name, len(s.Arguments), expected)
		return nil
	}
	return &s.Arguments[0]
}

// units maps suffixes to multipliers. An empty map accepts a bare number.
type units map[string]uint64

func (p *parser) number(s *syntax.Statement, expected string, least, most uint64, u units) uint64 {
	word := p.word(s, expected)
	if word == nil {
		return least
	}

	digits := strings.TrimRight(word.Text, "abcdefghijklmnopqrstuvwxyz")
	worth, known := u[word.Text[len(digits):]]
	if len(u) == 0 && digits == word.Text {
		worth, known = 1, true
	}

	n, err := strconv.ParseUint(digits, 10, 32)
	inRange := least <= n*worth && n*worth <= most
	if err != nil || !known || !inRange {
		p.errorf(word.Position, "%s is %s, expected %s, from %d to %d", s.Name, syntax.Quote(word.Text),
			expected, least, most)
		return least
	}

	return n * worth
}

func (p *parser) process(s *syntax.Statement) {
	if len(s.Arguments) != 1 || !s.Block {
		p.errorf(s.Position, "process needs a path and a block, as in process /usr/bin/hello { sha256 any }")
		return
	}

	path := s.Arguments[0].Text
	if !filepath.IsAbs(path) || filepath.Clean(path) != path {
		p.errorf(s.Arguments[0].Position, "path %s is not a clean absolute path", syntax.Quote(path))
	}
	if _, twice := p.policy.paths[path]; twice {
		p.errorf(s.Position, "process %s is given twice, expected once", syntax.Quote(path))
	}
	if len(p.policy.Processes) >= ProcessesMax {
		p.errorf(s.Position, "more than %d processes", ProcessesMax)
		return
	}

	process := Process{Path: path}
	p.block(p.processKeywords(&process), s)

	if len(process.Digests) == 0 && !process.AnyDigest {
		p.errorf(s.End, "process %s has no sha256, expected the digest of the file or the word any", path)
	}
	if len(process.Users) == 0 {
		process.Users = []User{defaultUser()}
	}

	p.policy.paths[path] = len(p.policy.Processes)
	p.policy.Processes = append(p.policy.Processes, process)
}

func (p *parser) processKeywords(process *Process) *keyword.Table {
	t := new(keyword.Table)
	p.declare(t, "sha256", func(s *syntax.Statement) { p.digests(process, s) }).Repeatable()
	p.declare(t, "args", func(s *syntax.Statement) { process.Arguments = p.anyOrNone(s) })
	p.declare(t, "env", func(s *syntax.Statement) { process.Variables = p.anyOrNone(s) })

	p.declare(t, "user", func(s *syntax.Statement) {
		for _, word := range p.words(s) {
			if account, ok := p.account(&word); ok && len(process.Users) < usersMax {
				process.Users = append(process.Users, account)
			}
		}
	})
	p.declare(t, "port", func(s *syntax.Statement) {
		for _, word := range p.words(s) {
			if r, ok := p.ports(&word); ok && len(process.Ports) < portsMax {
				process.Ports = append(process.Ports, r)
			}
		}
	}).Repeatable()

	return t
}

func (p *parser) digests(process *Process, s *syntax.Statement) {
	for _, word := range p.words(s) {
		if word.Text == "any" {
			process.AnyDigest = true
			continue
		}

		digest, err := hex.DecodeString(word.Text)
		if err != nil || len(digest) != 32 || len(process.Digests) >= digestsMax {
			p.errorf(word.Position, "sha256 is %s, expected 64 hexadecimal digits or any, at most %d of them",
				syntax.Quote(word.Text), digestsMax)
			continue
		}

		process.Digests = append(process.Digests, [32]byte(digest))
	}

	if process.AnyDigest && len(process.Digests) > 0 {
		p.errorf(s.Position, "sha256 has both a digest and any, expected only one")
	}
}

func (p *parser) anyOrNone(s *syntax.Statement) bool {
	if word := p.word(s, "any or none"); word != nil {
		switch word.Text {
		case "any":
			return true
		case "none":
		default:
			p.errorf(word.Position, "%s is %s, expected any or none", s.Name, syntax.Quote(word.Text))
		}
	}

	return false
}

func (p *parser) ports(word *syntax.Word) (Range, bool) {
	first, last, isRange := strings.Cut(word.Text, "-")
	if !isRange {
		last = first
	}

	from, err := strconv.ParseUint(first, 10, 16)
	to, err2 := strconv.ParseUint(last, 10, 16)
	parsed := err == nil && err2 == nil
	if !parsed || from == 0 || from > to {
		p.errorf(word.Position, "port is %s, expected a port or a range as in 8000-8999", syntax.Quote(word.Text))
		return Range{}, false
	}

	return Range{uint16(from), uint16(to)}, true
}

// account looks up a user. A numeric UID need not exist; its GID is then the same number.
func (p *parser) account(word *syntax.Word) (User, bool) {
	entry, err := user.Lookup(word.Text)
	if err != nil {
		uid, numberErr := strconv.ParseUint(word.Text, 10, 32)
		if numberErr != nil || uid == 1<<32-1 {
			p.errorf(word.Position, "user %s does not exist on this host", syntax.Quote(word.Text))
			return User{}, false
		}
		entry, err = user.LookupId(word.Text)
		if err != nil {
			return User{Name: word.Text, UID: uint32(uid), GID: uint32(uid)}, true
		}
	}

	uid, uidErr := strconv.ParseUint(entry.Uid, 10, 32)
	gid, gidErr := strconv.ParseUint(entry.Gid, 10, 32)
	if uidErr != nil || gidErr != nil {
		p.errorf(word.Position, "user %s has no numeric id", syntax.Quote(word.Text))
		return User{}, false
	}

	return User{Name: word.Text, UID: uint32(uid), GID: uint32(gid)}, true
}

// nobody is the kernel's overflow UID, which owns no files.
const nobody = 65534

// defaultUser returns the user for processes without a user statement: the overflow user, or runnerd's own if it is not
// root.
func defaultUser() User {
	if euid := os.Geteuid(); euid != 0 {
		return User{Name: strconv.Itoa(euid), UID: uint32(euid), GID: uint32(os.Getegid())}
	}
	return User{Name: "nobody", UID: nobody, GID: nobody}
}
