package client

import "colloid.net/ipc/api"

// Releases returns a project's releases, newest first, as the cell reports them.
func (s *Session) Releases(project string) (releases []api.Release, err error) {
	err = s.CallOptional(api.CodeReleases, []byte(project), &releases)
	return releases, s.Explain(project, err)
}
