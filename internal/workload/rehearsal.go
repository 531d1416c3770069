package workload

import "strings"

const rehearsalSuffix = "-rehearsal"

// RehearsalOf returns the name of the copy on which `colloid update` tries a project's new images.
func RehearsalOf(project string) string { return project + rehearsalSuffix }

// IsNameOfRehearsal reports whether RehearsalOf may have named a project. Only a spec's signed mark proves that.
func IsNameOfRehearsal(project string) bool { return strings.HasSuffix(project, rehearsalSuffix) }

// OriginalProject returns the project whose host paths a workload may read. For a rehearsal, that is the one which it copies.
func (s *Spec) OriginalProject() string {
	if s.IsRehearsal {
		return strings.TrimSuffix(s.Project, rehearsalSuffix)
	}
	return s.Project
}

// checkRehearsal keeps the mark from any workload that could reach or change something outside its copy.
func (s *Spec) checkRehearsal(l *problems) {
	if !s.IsRehearsal {
		return
	}

	isPublished := len(s.Ingress)+len(s.VIPs) > 0
	for _, port := range s.Ports {
		isPublished = isPublished || port.Host != 0
	}
	isConfined := s.Runtime == RuntimeOCI && (s.NetworkMode == NetworkInternal || s.NetworkMode == NetworkNone)
	changesHost := len(s.Unreplicated())+len(s.Container.Devices) > 0

	l.need(IsNameOfRehearsal(s.Project) && isConfined && !isPublished && !changesHost, "project",
		"the name belongs to the isolated copy of `colloid update`; choose another, or wait until that copy has been deleted")
}
