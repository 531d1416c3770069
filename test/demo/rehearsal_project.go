package demo

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"

	"colloid.net/cli/client"
	"colloid.net/cli/compose"
)

// extension is the key of Colloid's own settings in a Compose file.
const extension = "x-colloid"

// project is a user's Compose project, with the changes that let it run in the lab. The user's files stay untouched.
type project struct {
	files     []string
	directory string
	loaded    *compose.Project
	model     *types.Project

	// changes has the keys that the override file sets, by service. The values are YAML.
	changes map[string]map[string]string
	volumes map[string]struct{} // that stand in for host paths
	// omissions names what the rehearsal does not cover.
	omissions []string
}

// openProject loads a Compose file, with its override file if it has one.
func openProject(file string) (*project, error) {
	file, err := filepath.Abs(file)
	if err != nil {
		return nil, err
	}

	p := &project{files: compose.WithOverride(file), directory: filepath.Dir(file), changes: map[string]map[string]string{}, volumes: map[string]struct{}{}}

	operator := &client.App{Input: os.Stdin, Errors: os.Stderr, Variable: os.Getenv}
	p.loaded, err = operator.LoadProject(compose.Options{Files: p.files}, nil)
	if err != nil {
		return nil, err
	}

	p.model = p.loaded.Model()
	for _, name := range p.model.ServiceNames() {
		s := p.model.Services[name]
		p.changes[name] = map[string]string{}
		p.replaceHostPaths(s)
		p.removeHostNeeds(s)
		p.adaptExtension(s)
	}

	return p, nil
}

// literal returns a value as YAML that Compose does not interpolate.
func literal(value any) string {
	text, _ := json.Marshal(value) // it has come from a Compose file
	return strings.ReplaceAll(string(text), "$", "$$")
}

const removed = "!reset null"

func (p *project) omit(s types.ServiceConfig, format string, arguments ...any) {
	line := s.Name + ": " + fmt.Sprintf(format, arguments...)
	if !slices.Contains(p.omissions, line) {
		p.omissions = append(p.omissions, line)
	}
}

// systemPath matches the sources that `colloid apply` provides or refuses by itself, on any host.
var systemPath = regexp.MustCompile(`^/(proc|sys|dev|run|var/run|etc/(localtime|timezone|ssl/certs/ca-certificates\.crt)|usr/share/zoneinfo)(/|$)`)

// replaceHostPaths mounts empty volumes in place of host paths. The lab's hosts share this machine's files, which may be the
// project's real data.
func (p *project) replaceHostPaths(s types.ServiceConfig) {
	var mounts []types.ServiceVolumeConfig
	for _, m := range s.Volumes {
		source := filepath.Clean(m.Source)
		isHostPath := p.loaded.IsWrittenAbsolute(source) && !strings.HasPrefix(source+"/", p.directory+"/")
		if m.Type != types.VolumeTypeBind || !isHostPath || systemPath.MatchString(source) {
			continue
		}

		// A directory cannot be mounted over a file of the image.
		suffix := filepath.Ext(strings.TrimPrefix(filepath.Base(source), "."))
		isFile := suffix != "" && suffix != ".d" && strings.HasSuffix(m.Target, suffix)
		if isFile {
			mounts = append(mounts, types.ServiceVolumeConfig{Type: types.VolumeTypeBind, Source: "/dev/null", Target: m.Target})
			p.omit(s, "the host's file %s. An empty, read-only file takes its place", source)
			continue
		}

		name := fmt.Sprintf("host-%.4x", sha256.Sum256([]byte(source)))
		p.volumes[name] = struct{}{}
		mounts = append(mounts, types.ServiceVolumeConfig{Type: types.VolumeTypeVolume, Source: name, Target: m.Target, ReadOnly: m.ReadOnly})
		p.omit(s, "the host path %s. An empty volume takes its place, and fails over even if the path would not", source)
	}

	if mounts != nil {
		p.changes[s.Name]["volumes"] = literal(mounts) // Compose merges mounts by their targets
	}
}

// removeHostNeeds removes the settings that only the real hosts can satisfy.
func (p *project) removeHostNeeds(s types.ServiceConfig) {
	changes := p.changes[s.Name]
	if len(s.Devices) > 0 {
		changes["devices"] = removed
		p.omit(s, "its devices")
	}
	if s.NetworkMode == "host" {
		changes["network_mode"] = removed
		p.omit(s, "the host's network")
	}
	if s.Deploy != nil && len(s.Deploy.Placement.Constraints) > 0 {
		changes["deploy"] = "{placement: " + removed + "}"
		p.omit(s, "its placement constraints")
	}

	for i, port := range s.Ports {
		if !slices.Contains([]string{"", "0.0.0.0", "::", "127.0.0.1", "::1"}, port.HostIP) {
			p.omit(s, "the host address %s", port.HostIP)
			s.Ports[i].HostIP = ""
			changes["ports"] = "!override " + literal(s.Ports)
		}
	}
}

var (
	certificateOption = regexp.MustCompile(`\s+"?tls=(acme|custom)"?`)
	// With these options, the edge would answer the visitor itself, even while the service is down.
	accessOption = regexp.MustCompile(`\s+"?(allow|auth|forward_auth|auth_headers)=\S*`)
)

func (p *project) adaptExtension(s types.ServiceConfig) {
	settings, ok := s.Extensions[extension].(map[string]any)
	if !ok {
		return
	}

	for _, key := range []string{"constraint", "device", "vip"} {
		if settings[key] != nil {
			delete(settings, key)
			p.omit(s, "%s.%s", extension, key)
		}
	}

	switch routes := settings["ingress"].(type) {
	case string:
		settings["ingress"] = p.adaptRoute(s, routes)
	case []any:
		for i, route := range routes {
			routes[i] = p.adaptRoute(s, fmt.Sprint(route))
		}
	}

	p.changes[s.Name][extension] = "!override " + literal(settings)
}

func (p *project) adaptRoute(s types.ServiceConfig, line string) string {
	if accessOption.MatchString(line) {
		line = accessOption.ReplaceAllString(line, "")
		p.omit(s, "the access rules of its routes")
	}

	line = certificateOption.ReplaceAllString(strings.TrimSpace(line), "")
	if !strings.Contains(line, "tls=") {
		line += " tls=local"
		p.omit(s, "public DNS and certificates. The cluster's own CA takes their place")
	}

	return line
}

// images returns the names of the images that no service builds, and whether any service builds one.
func (p *project) images() (names []string, hasBuilds bool) {
	isBuilt := map[string]bool{}
	for _, s := range p.model.Services {
		isBuilt[s.Image] = isBuilt[s.Image] || s.Build != nil
		hasBuilds = hasBuilds || s.Build != nil
	}

	maps.DeleteFunc(isBuilt, func(_ string, isBuilt bool) bool { return isBuilt })
	return slices.Sorted(maps.Keys(isBuilt)), hasBuilds
}

// renameImage makes the services use an image under another name.
func (p *project) renameImage(from, to string) {
	for name, s := range p.model.Services {
		if s.Image == from {
			p.changes[name]["image"] = literal(to)
		}
	}
}

// relativePaths returns the project's own files among one path or a list of paths. The others are no longer mounted.
func relativePaths(value any) []string {
	list, isList := value.([]any)
	if !isList {
		list = []any{value}
	}

	paths := []string{}
	for _, item := range list {
		if path, ok := item.(string); ok && !filepath.IsAbs(path) && !strings.HasPrefix(path, "~") {
			paths = append(paths, path)
		}
	}
	return paths
}

// override returns a Compose file with the changes.
func (p *project) override() []byte {
	text := fmt.Appendf(nil, "volumes: %s\n", literal(p.volumes))
	if settings, ok := p.model.Extensions[extension].(map[string]any); ok {
		text = fmt.Appendf(text, "%s: !override {replicate: %s}\n", extension, literal(relativePaths(settings["replicate"])))
	}

	text = append(text, "services:\n"...)
	for _, name := range p.model.ServiceNames() {
		text = fmt.Appendf(text, "  %s:\n", literal(name))
		for _, key := range slices.Sorted(maps.Keys(p.changes[name])) {
			text = fmt.Appendf(text, "    %s: %s\n", key, p.changes[name][key])
		}
		if len(p.changes[name]) == 0 {
			text = append(text, "    {}\n"...)
		}
	}

	return text
}
