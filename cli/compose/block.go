package compose

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"

	"colloid.net/internal/workload"
	"colloid.net/internal/workload/syntax"
)

// extension holds native keys in a service, and snapshot options in a volume.
const extension = "x-colloid"

// service builds the workload block of one Compose service.
type service struct {
	types.ServiceConfig
	project *Project
	lines   []line
	isPut   map[line]bool // without their origins
	job     bool
	volumes []string // native names

	inherited map[string][]ownedMount // see inheritedMounts

	writesHostPath, writesShare bool
	hostCopies                  []string // the targets of its sources that are FromHost
}

// line is a native statement. origin is the Compose key that errors in it are attributed to.
type line struct{ origin, key, arguments string }

// put adds a statement, unless the block already has an identical one.
func (s *service) put(origin, key string, words ...string) {
	statement := line{key: key, arguments: quote(words)}
	if s.isPut[statement] {
		return
	}
	if s.isPut == nil {
		s.isPut = map[line]bool{}
	}

	s.isPut[statement] = true
	s.lines = append(s.lines, line{origin, key, statement.arguments})
}

func (s *service) putIf(present bool, origin, key string, words ...string) {
	if present {
		s.put(origin, key, words...)
	}
}

func quote(words []string) string {
	quoted := make([]string, len(words))
	for i, word := range words {
		quoted[i] = syntax.Quote(word)
	}
	return strings.Join(quoted, " ")
}

func (s *service) has(key string) bool {
	return slices.ContainsFunc(s.lines, func(l line) bool { return l.key == key })
}

func (s *service) fail(key, format string, arguments ...any) {
	s.project.fail("service "+s.Name, key, fmt.Sprintf(format, arguments...))
}

func (s *service) warn(key, format string, arguments ...any) {
	s.project.warn("service "+s.Name, key, fmt.Sprintf(format, arguments...))
}

// note tells the operator how a key was translated. path is as in Note.
func (s *service) note(path, format string, arguments ...any) {
	text := "service " + s.Name + ": " + fmt.Sprintf(format, arguments...)
	s.project.Notes = append(s.project.Notes, Note{Workload: s.project.WorkloadName(s.Name), Path: path, Text: text})
}

// settings returns the content of an x-colloid extension.
func (p *Project) settings(subject string, extensions types.Extensions) map[string]any {
	settings, ok := extensions[extension].(map[string]any)
	if !ok && extensions[extension] != nil {
		p.fail(subject, extension, "expected a mapping of Colloid keys to their arguments")
	}
	return settings
}

func (s *service) native() map[string]any { return s.project.settings("service "+s.Name, s.Extensions) }

// extend adds the native keys of x-colloid. A key that may appear only once replaces the translated one.
func (s *service) extend() {
	settings := s.native()
	for _, key := range sorted(settings) {
		if !workload.Repeats(key) {
			s.lines = slices.DeleteFunc(s.lines, func(l line) bool { return l.key == key })
		}

		values, isList := settings[key].([]any)
		if !isList {
			values = []any{settings[key]}
		}

		for _, value := range values {
			text := strings.TrimSpace(fmt.Sprint(value))
			if _, nested := value.(map[string]any); nested || value == nil || strings.Contains(key+text, "\n") {
				s.fail(extension+"."+key, "expected one line of arguments, or a list of such lines")
				continue
			}
			if key == "avoid" {
				text = s.workloadNames(text)
			}
			if key == "ingress" {
				text = s.nameGuardWorkloads(text)
			}

			s.lines = append(s.lines, line{extension + "." + key, key, text})
		}
	}
}

// workloadNames replaces the names of the project's services in a list with the names of their workloads.
func (s *service) workloadNames(list string) string {
	names := strings.Fields(list)
	for i, name := range names {
		if _, isService := s.project.model.Services[name]; isService {
			names[i] = s.project.WorkloadName(name)
		}
	}
	return strings.Join(names, " ")
}

func (s *service) text() string {
	kind := workload.KindSpread
	if s.job {
		kind = workload.KindJob
	} else if s.has("volume") {
		kind = workload.KindStateful
	}

	var b strings.Builder
	fmt.Fprintf(&b, "%s %s {\n", kind, s.project.WorkloadName(s.Name))
	for _, l := range s.lines {
		fmt.Fprintf(&b, "    %s %s\n", l.key, l.arguments)
	}

	return b.String() + "}\n"
}

// validate parses the block and reports each error under the Compose key that caused it.
func (s *service) validate() []workload.Block {
	blocks, err := workload.Parse(s.project.file, []byte(s.text()))
	if list, ok := errors.AsType[syntax.Errors](err); ok {
		for _, e := range list {
			origin := "definition"
			if i := e.Line - 2; i >= 0 && i < len(s.lines) {
				origin = s.lines[i].origin
			}
			s.fail(origin, "%s", strings.TrimPrefix(e.Text, origin+": "))
		}
	} else if err != nil {
		s.fail("definition", "%v", err)
	}

	for i := range blocks {
		blocks[i].Line = 0 // the generated text is not in any file
		s.markHostCopies(blocks[i])
		s.checkRouters(blocks[i].Spec.Ingress)
		s.checkCaddyGuards(blocks[i].Spec.Ingress)
		s.checkNginxProxyGuard(blocks[i].Spec.Ingress)
		if unsupported, ok := errors.AsType[*workload.UnsupportedError](blocks[i].Spec.CheckSupported()); ok {
			s.fail(unsupported.Key, "%v", unsupported)
		}
	}

	return blocks
}
