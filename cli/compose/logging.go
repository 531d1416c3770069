package compose

import (
	"cmp"
	"regexp"
	"strings"

	"colloid.net/internal/workload"
)

// logging translates the drivers none and journald. It leaves any other for checkKeys to report.
func (s *service) logging() {
	switch orZero(s.Logging).Driver {
	case "none":
		s.put("logging", "discard_output", "true")
	case "journald":
		s.journal(s.Logging.Options)
	default:
		return
	}
	s.Logging = nil
}

// tagField matches a field in the template of a log tag, such as {{.Name}}.
var tagField = regexp.MustCompile(`\{\{-?\s*\.(\w+)\s*-?\}\}`)

func (s *service) journal(options map[string]string) {
	name := cmp.Or(s.ContainerName, s.project.Spelling+"-"+s.Name+"-"+workload.JournalNumber)

	// Docker's IDs, which are also its default tag, change with each container, so no filter can depend on their values.
	fields := map[string]string{"Name": name, "ID": name, "FullID": name, "ImageName": s.project.dockerImageOf(s.ServiceConfig), "DaemonName": "docker"}
	tag := tagField.ReplaceAllStringFunc(options["tag"], func(field string) string {
		return cmp.Or(fields[tagField.FindStringSubmatch(field)[1]], field)
	})
	if strings.Contains(tag, "{{") {
		s.warn("logging.options.tag", "has no effect: a tag can have only the fields .Name and .ImageName, so it is the container's name")
		tag = ""
	}
	s.put("logging", "journal", name, cmp.Or(tag, name))

	for _, option := range sorted(options) {
		if option != "tag" {
			s.warn("logging.options."+option, "has no effect: only the option tag applies to the journal")
		}
	}
}
