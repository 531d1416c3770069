package images

import (
	"context"

	"colloid.net/cli/client"
	"colloid.net/internal/workload"
	"colloid.net/ipc/operator"
)

// HashFiles returns a hash of the files below each of some paths of a workload's image, without the paths that have no regular
// file. A host downloads the image if necessary. One that was pushed may be on only some hosts, so the first answer counts.
func HashFiles(ctx context.Context, s *client.Session, spec *workload.Spec, paths []string) (hashes map[string]string, err error) {
	request := operator.Request{Operation: operator.OperationFiles, Reference: spec.Image + "@" + client.ImageDigest(spec), Paths: paths}
	keep := func(r operator.Reply) {
		if r.Files != nil {
			hashes = r.Files
		}
	}

	err = client.AskRunnerd(ctx, s.App, request, nil, keep)
	if err == nil {
		return hashes, nil
	}

	for host := range s.Peers() {
		if host.Relay.Runnerd(ctx, request, nil, keep) == nil {
			return hashes, nil
		}
	}
	return nil, err
}
