package clusterfile

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"colloid.net/cli/client/ssh"
	"colloid.net/internal/trust"
	"colloid.net/internal/workload"
	"colloid.net/internal/workload/syntax"
)

// parser collects the errors of one file.
type parser struct {
	file   *File
	errors syntax.Errors
}

// Parse parses the text of a file. name is for error messages.
func Parse(name, text string) (*File, error) {
	tree, err := parseTree(name, text)
	if err != nil {
		return nil, err
	}

	p := &parser{file: &File{Policy: Policy{}, comments: commentsOf(tree, text)}}
	p.each(tree, p.topLevel)
	err = p.errors.Err()
	if err != nil {
		return nil, err
	}
	if len(p.file.Hosts) == 0 {
		return nil, fmt.Errorf("%s lists no host", name)
	}

	return p.file, nil
}

// single lists the statements that a block may have only once. A merge in version control can leave two.
var single = []string{"cluster", "root", "revision", "restoring", "cell", "role", "ssh_key"}

// each passes the statements of a block to parse, with their arguments, and records the errors.
func (p *parser) each(block []syntax.Statement, parse func(s syntax.Statement, words []string) error) {
	seen := map[string]bool{}
	for _, s := range block {
		var words []string
		for _, argument := range s.Arguments {
			words = append(words, unmark(argument.Text))
		}

		err := parse(s, words)
		if seen[s.Name] && slices.Contains(single, s.Name) {
			err = errors.New("given twice")
		}
		if err != nil {
			p.errors.Add(syntax.Errorf(s.Position, "%s: %v", s.Name, err))
		}
		seen[s.Name] = true
	}
}

// isLine reports whether a statement has a name, a number of arguments and no block.
func isLine(s syntax.Statement, name string, arguments int) bool {
	return s.Name == name && len(s.Arguments) == arguments && !s.Block
}

var (
	idPattern   = regexp.MustCompile(`^[0-9a-f]{16}$`)
	wordPattern = regexp.MustCompile(`^[a-z0-9*._-]+$`)
)

func parseID(into *string, text string) error {
	if !idPattern.MatchString(text) {
		return errors.New("expected 16 hexadecimal digits")
	}
	*into = text
	return nil
}

func parseKey(into *trust.Key, text string) error {
	err := into.UnmarshalText([]byte(text))
	if err != nil || into.IsZero() {
		return errors.New("expected a key of 64 hexadecimal digits")
	}
	return nil
}

func checkWord(text string) error {
	if !wordPattern.MatchString(text) {
		return fmt.Errorf("%.80q is not a lowercase name", text)
	}
	return nil
}

func (p *parser) topLevel(s syntax.Statement, words []string) error {
	f := p.file
	switch {
	case isLine(s, "cluster", 1):
		return parseID(&f.Cluster, words[0])
	case isLine(s, "restoring", 1):
		return parseID(&f.Restoring, words[0])
	case isLine(s, "root", 1):
		return parseKey(&f.Root, words[0])
	case isLine(s, "removed", 2):
		var root trust.Key
		err := parseKey(&root, words[1])
		f.noteRemoved(words[0], root)
		return cmp.Or(err, checkWord(words[0]))
	case isLine(s, "revision", 2):
		number, err := strconv.ParseUint(words[0], 10, 63)
		f.Revision = Revision{number, words[1]}
		return cmp.Or(err, checkWord(words[1]))
	case s.Name == "host" && len(words) == 1:
		return p.host(words[0], s.Body)
	case s.Name == "operator" && len(words) == 2:
		return p.operator(words[0], words[1], s.Body)
	case s.Name == "policy" && len(words) == 1:
		return p.policy(nil, words[0], s.Body)
	}

	return errors.New("expected cluster ID, root KEY, revision NUMBER TAG, host DESTINATION, operator NAME KEY or policy NAME")
}

func (p *parser) host(text string, body []syntax.Statement) error {
	destination, err := ssh.ParseDestination(text)
	if err != nil {
		return err
	}

	h := NewHost(destination)
	p.each(body, func(s syntax.Statement, words []string) error {
		switch {
		case isLine(s, "cell", 1):
			return parseID(&h.Cell, words[0])
		case isLine(s, "label", 1):
			name, value, _ := strings.Cut(words[0], "=")
			h.Labels[name] = value
			return workload.CheckLabel(words[0])
		case isLine(s, "without", 2):
			h.Withhold(Setting{words[0], words[1]})
			return cmp.Or(checkPolicyName(words[0]), checkWord(words[1]))
		case s.Name == "policy" && len(words) == 1:
			return p.policy(h, words[0], s.Body)
		}
		return errors.New("expected cell ID, label NAME=VALUE, without POLICY KEYWORD or policy NAME")
	})

	repeatsCell := h.Cell != "" && p.file.HostOf(h.Cell) != nil
	if repeatsCell || p.file.Host(destination) != nil {
		return errors.New("the host or its cell is listed twice")
	}

	p.file.Hosts = append(p.file.Hosts, h)
	return nil
}

func (p *parser) operator(name, key string, body []syntax.Statement) error {
	o := Operator{Name: name}
	err := parseKey(&o.Key, key)
	if err != nil {
		return err
	}

	p.each(body, o.parseSetting)
	for _, other := range p.file.Operators {
		// sshd uses the first line that has a key, so a shared key would get the other operator's rights.
		sharesLogin := o.SSHKey != "" && other.SSHKey == o.SSHKey
		if other.Name == o.Name || other.Key == o.Key || sharesLogin {
			return fmt.Errorf("it has the name or a key of operator %s", other.Name)
		}
	}

	p.file.Operators = append(p.file.Operators, o)
	return o.Check()
}

func (o *Operator) parseSetting(s syntax.Statement, words []string) error {
	switch {
	case isLine(s, "role", 1):
		o.Role = words[0]
		return nil
	case isLine(s, "prefix", 1):
		o.Prefixes = append(o.Prefixes, words[0])
		return checkWord(words[0])
	case isLine(s, "host", 1):
		o.Hosts = append(o.Hosts, words[0])
		return checkWord(words[0])
	case isLine(s, "copy", 1):
		o.Copies = append(o.Copies, words[0])
		return checkWord(words[0])
	case isLine(s, "rehearse", 1):
		o.Rehearses = append(o.Rehearses, words[0])
		return checkWord(words[0])
	case isLine(s, "max_memory", 1):
		return o.MaxMemory.Set(words[0])
	case isLine(s, "max_volume_size", 1):
		return o.MaxVolumeSize.Set(words[0])
	case isLine(s, "port", 1):
		port, err := strconv.ParseUint(words[0], 10, 16)
		o.Ports = append(o.Ports, uint16(port))
		return err
	case isLine(s, "proxy", 1) && (words[0] == "true" || words[0] == "false"):
		o.Proxy = words[0] == "true"
		return nil
	case isLine(s, "vip", 1):
		address, err := netip.ParseAddr(words[0])
		o.VIPs = append(o.VIPs, address.Unmap().WithZone(""))
		return err
	case isLine(s, "ssh_key", 2):
		key, err := ParseSSHKey(strings.Join(words, " "))
		o.SSHKey = key
		return err
	}

	return errors.New("expected role, prefix, host, port, vip, copy, max_memory or max_volume_size with one value, " +
		"proxy true, or ssh_key TYPE KEY")
}

func checkPolicyName(name string) error {
	if !slices.Contains(PolicyNames, name) {
		return fmt.Errorf("no policy is called %.40q: use one of %s", name, strings.Join(PolicyNames, ", "))
	}
	return nil
}

// policy parses the policy of a host or, if h is nil, that of all hosts. The hosts check what the statements mean.
func (p *parser) policy(h *Host, name string, body []syntax.Statement) error {
	into := p.file.Policy
	if h != nil {
		into = h.Policy
	}

	p.each(body, func(s syntax.Statement, _ []string) error {
		statement := Canonical(s)
		setting := SettingOf(name, statement)
		_, secrets := Conceal(name, statement)
		switch {
		case len(secrets) > 0:
			return errors.New("this file must contain no secret: write ${NAME}, and set that environment variable")
		case h == nil && setting.IsAddress():
			return errors.New("this is the address of one host: move it into that host's block")
		case setting == Setting{"trust", "root"}:
			return errors.New("the root key belongs at the top of the cluster file")
		}

		into[name] = append(into[name], statement)
		return nil
	})
	return checkPolicyName(name)
}
