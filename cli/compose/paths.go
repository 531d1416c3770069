package compose

import (
	"cmp"
	"fmt"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/compose-spec/compose-go/v2/loader"
	"github.com/compose-spec/compose-go/v2/paths"
	"github.com/compose-spec/compose-go/v2/template"
	"github.com/compose-spec/compose-go/v2/types"

	"colloid.net/internal/workload"
)

// Under Docker, an absolute path is on the one machine that there is. In a cluster it can mean three things, and a wrong
// guess would start a service without its data. So the project says which, in the x-colloid of its top level.

// meaning is a key of that extension.
type meaning string

const (
	meansReplicate meaning = "replicate" // each mounted path becomes a volume
	meansHost      meaning = "host"      // the files stay on one host
	meansShare     meaning = "share"     // several hosts mount the same files
)

// pathRule gives a meaning to a path and everything below it.
type pathRule struct {
	prefix  string // with slashes
	meaning meaning
	host    string // for meansHost
	isLocal bool   // prefix was relative, and names one file of the operator's machine
}

// recordAbsolute notes the paths that the files write as absolute. In the model, relative paths have become absolute too.
func (p *Project) recordAbsolute(o *loader.Options) {
	if o.Interpolate == nil {
		return
	}

	o.Interpolate.Substitute = func(text string, variables template.Mapping) (string, error) {
		text, err := template.Substitute(text, variables)
		if strings.HasPrefix(text, "/") || strings.HasPrefix(text, "~") {
			source, _, _ := strings.Cut(text, ":")
			p.absolute[filepath.Clean(paths.ExpandUser(source))] = true
			p.absolute[filepath.Clean(paths.ExpandUser(text))] = true
		}
		return text, err
	}
}

// readRules reads the project's own x-colloid.
func (p *Project) readRules() {
	p.rules, p.knownData, p.partial = nil, nil, nil
	settings := p.settings("project "+p.Name, p.model.Extensions)
	for _, key := range sorted(settings) {
		hosts, isMapping := settings[key].(map[string]any)
		switch m := meaning(key); {
		case key == "traefik":
			p.readEntryPoints(settings[key])
		case m == meansReplicate || m == meansShare:
			p.addRules(pathRule{meaning: m}, settings[key])
		case m == meansHost && isMapping:
			for _, host := range sorted(hosts) {
				p.addRules(pathRule{meaning: m, host: host}, hosts[host])
			}
		case m == meansHost:
			p.fail("project "+p.Name, extension+"."+key, "expected the paths of each host, as in `host: {host1: [/srv/media]}`")
		default:
			p.fail("project "+p.Name, extension+"."+key, "a project takes only replicate, host, share and traefik; move other keys to a service")
		}
	}
}

// addRules adds a rule for one path, or for each path of a list.
func (p *Project) addRules(rule pathRule, value any) {
	subject, key := "project "+p.Name, extension+"."+string(rule.meaning)
	list, isList := value.([]any)
	if !isList {
		list = []any{value}
	}

	for _, item := range list {
		text, _ := item.(string)
		rule.prefix = path.Clean(filepath.ToSlash(paths.ExpandUser(text)))
		rule.isLocal = !path.IsAbs(rule.prefix)
		if rule.isLocal {
			rule.prefix = filepath.ToSlash(absolute(p.model.WorkingDir, text))
		}

		switch {
		case text == "" || (rule.isLocal && rule.meaning != meansReplicate):
			p.fail(subject, key, fmt.Sprintf("%v is not an absolute path", item))
		case slices.ContainsFunc(p.rules, func(other pathRule) bool { return other.prefix == rule.prefix }):
			p.fail(subject, key, text+" is given twice; remove one")
		case !slices.ContainsFunc(p.binds(), func(m types.ServiceVolumeConfig) bool { return p.applies(rule, m.Source) }):
			p.warn(subject, key, "has no effect on "+text+", which no service mounts")
		default:
			p.rules = append(p.rules, rule)
		}
	}
}

func (p *Project) applies(rule pathRule, source string) bool {
	if rule.isLocal {
		return filepath.ToSlash(source) == rule.prefix
	}
	return p.absolute[source] && workload.IsWithin(filepath.ToSlash(source), rule.prefix)
}

// ruleOf returns the rule with the longest prefix for the source of a bind mount, or the zero rule.
func (p *Project) ruleOf(source string) (best pathRule) {
	for _, rule := range p.rules {
		if p.applies(rule, source) && len(rule.prefix) > len(best.prefix) {
			best = rule
		}
	}
	return best
}

// isOnHost reports whether the source of a bind mount is a path of a host, and not of the operator's machine. Without a rule,
// a path such as ${PWD}/data is a part of the project.
func (p *Project) isOnHost(source string) bool {
	if rule := p.ruleOf(source); rule.meaning != "" {
		return !rule.isLocal
	}

	isInProject := filepath.IsLocal(p.relative(source)) && p.model.WorkingDir != "/"
	return p.absolute[source] && !isInProject
}

// isHostState reports whether a path shows the running host, so that a copy of it would be meaningless.
func isHostState(source string) bool {
	directories := strings.Fields("/boot /dev /lib/modules /proc /run /sys /usr/lib/modules /usr/src /var/lib/colloid /var/run")
	overlaps := func(directory string) bool {
		return workload.IsWithin(source, directory) || workload.IsWithin(directory, source)
	}
	return source == "/etc" || path.Ext(source) == ".sock" || slices.ContainsFunc(directories, overlaps)
}

// hostPath translates the bind mount of a path on a host. It never reads this machine's files.
func (s *service) hostPath(m types.ServiceVolumeConfig) error {
	source := filepath.ToSlash(m.Source)
	switch rule := s.project.ruleOf(m.Source); {
	case workload.IsPublicPath(source):
		s.note(m.Target, "%s is mounted read-only from the host that runs the service, if that host has it", source)
		s.put("volumes", "mount", source, m.Target, "read_only=true")
	case strings.HasPrefix(source, "/dev/"):
		s.deviceMount(source, m)
	case isHostState(source):
		return fmt.Errorf("%s belongs to the host's system, which containers cannot see; remove `%[1]s:%s`, or %s", source, m.Target, useProcess)
	case rule.meaning == "" || rule.meaning == meansReplicate:
		return s.travellingPath(m, rule)
	default:
		s.hostMount(source, m, rule)
	}

	return nil
}

// travellingPath translates the mount of a host's path that is not tied to one host or to a share.
func (s *service) travellingPath(m types.ServiceVolumeConfig, rule pathRule) error {
	if slices.Contains(s.project.live, m.Source) {
		return s.dataVolume(m)
	}
	if isCopy, err := s.copyFromHost(m, rule); isCopy || err != nil {
		return err
	}
	if rule.meaning == meansReplicate {
		return s.dataVolume(m)
	}

	s.project.undecided = append(s.project.undecided, filepath.ToSlash(m.Source))
	return nil
}

// deviceMount translates the bind mount of a path in /dev.
func (s *service) deviceMount(source string, m types.ServiceVolumeConfig) {
	switch {
	case source == "/dev/null" && workload.ValidFilePath(m.Target):
		s.note(m.Target, "%s is an empty, read-only file", m.Target)
		s.put("volumes", "file", m.Target, "from", "literal", "")
	case source == "/dev/shm" && m.Target == source:
		s.warn("volumes", "the service gets a /dev/shm of its own, with 2 GiB unless it sets shm_size")
		s.ShmSize = cmp.Or(s.ShmSize, 2<<30)
	case source == "/dev/log":
		s.fail("volumes", "containers cannot reach the host's syslog; remove `/dev/log:%s`, and log to standard output", m.Target)
	default:
		s.device(types.DeviceMapping{Source: source, Target: m.Target})
	}
}

// hostMount mounts a path of one host, or of a share.
func (s *service) hostMount(source string, m types.ServiceVolumeConfig, rule pathRule) {
	words := append([]string{source, m.Target}, option("read_only", m.ReadOnly)...)
	if !m.ReadOnly && !mayBeMissing(m) {
		words = append(words, "create=false")
	}
	if orZero(m.Bind).SELinux != "" {
		s.warn("volumes.bind.selinux", "has no effect: label %s with chcon on its host", source)
	}

	if rule.meaning == meansHost {
		s.writesHostPath = s.writesHostPath || !m.ReadOnly
		s.warn("volumes", "%s stays on %s, so the service cannot fail over, and Colloid does not back up these files", source, rule.host)
		s.put("volumes", "mount", append(words, "host="+rule.host)...)
		return
	}

	s.warn("volumes", "the server of the share %s must map all users to one, as with all_squash for NFS; "+
		"Colloid does not back up these files", rule.prefix)
	if !m.ReadOnly {
		s.writesShare = true
		s.warn("volumes", "keep databases off the share %s, because the old host may still flush writes after a failover", rule.prefix)
	}
	s.put("volumes", "mount", append(words, "share="+rule.prefix)...)
}

// addLease gives the writer of a share a volume, whose lease stops the old instance before a failover starts the new one.
// The service keeps that volume when it gains others, because its group is named after it.
func (s *service) addLease() {
	name := s.project.leaseOf(s.Name)
	needsOne := s.writesShare && len(s.volumes) == 0
	keepsIt := s.project.groups[name] != "" && len(s.volumes) > 0 && !slices.Contains(s.volumes, name)
	if !needsOne && !keepsIt {
		return
	}

	s.note("/", "the empty volume %s ensures that a failover never leaves two instances running", name)
	s.volumes = append(s.volumes, name)
	s.put("volumes", "volume", name, workload.LeasePath, "read_only=true")
}

// reportUndecided asks once for the meaning of all paths that have none.
func (p *Project) reportUndecided() {
	sources := slices.Compact(slices.Sorted(slices.Values(p.undecided)))
	if len(sources) == 0 {
		return
	}

	list := yamlList(commonPrefixes(sources))
	lines := []string{
		"Colloid cannot tell where these paths are: " + strings.Join(sources, ", "),
		"Add one of these lines at the top level of the file, or combine their keys for different paths.",
		"To move the data into replicated volumes, add this line. Unless you move the project from Docker, also add --import-from HOST or --start-empty:",
		"  x-colloid: {replicate: " + list + "}",
		"To leave the data on one host, without failover:",
		"  x-colloid: {host: {HOST: " + list + "}}",
		"If several hosts mount the data from a NAS, name its mount point:",
		"  x-colloid: {share: " + list + "}",
	}
	for _, source := range sources {
		if workload.IsSystemPath(source) {
			lines = append(lines, source+" is in a system directory, so replicate it, or copy it into the project.",
				"If all its mounts have :ro, run the command on the host that has it. The path then needs no line.")
		}
	}

	p.fail("project "+p.Name, "volumes", strings.Join(lines, "\n"))
}

// commonPrefixes merges the sorted paths that have at least two directories in common, such as /opt/appdata.
func commonPrefixes(sources []string) (prefixes []string) {
	for _, source := range sources {
		common := "/"
		if len(prefixes) > 0 {
			common = prefixes[len(prefixes)-1]
		}
		for strings.Count(common, "/") >= 2 && !workload.IsWithin(source, common) {
			common = path.Dir(common)
		}

		if strings.Count(common, "/") >= 2 {
			prefixes[len(prefixes)-1] = common
		} else {
			prefixes = append(prefixes, source)
		}
	}
	return prefixes
}

var plainPath = regexp.MustCompile(`^[\w./-]+$`)

// yamlList formats paths so that a Compose file reads them back unchanged.
func yamlList(list []string) string {
	var items []string
	for _, item := range list {
		if !plainPath.MatchString(item) {
			item = strings.ReplaceAll(strconv.Quote(item), "$", "$$")
		}
		items = append(items, item)
	}
	return "[" + strings.Join(items, ", ") + "]"
}
