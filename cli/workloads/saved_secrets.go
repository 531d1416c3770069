package workloads

import (
	"slices"
	"strings"

	"colloid.net/cli/client"
	"colloid.net/cli/deploy"
	"colloid.net/cli/exit"
	"colloid.net/cli/filetree"
	"colloid.net/internal/secret"
	"colloid.net/internal/workload"
)

// encodeAsSaved returns an environment as earlier versions read it, with the byte order marks and carriage returns of its secret
// variables' files. It returns nil if no file has any.
func encodeAsSaved(project *filetree.Project, clean *workload.Environment, block workload.Block) ([]byte, error) {
	saved := *clean
	saved.Variables = slices.Clone(clean.Variables)
	for _, source := range block.Sources {
		if source.Origin != workload.FromFile || source.Path != "" {
			continue
		}

		content, err := project.ReadFile(besideFile(block.File, source.From))
		if err != nil {
			return nil, err
		}

		at := slices.IndexFunc(saved.Variables, func(v workload.Variable) bool { return v.Name == source.Name })
		saved.Variables[at].Value = secret.Text(strings.TrimSuffix(string(content), "\n"))
	}

	if slices.Equal(saved.Variables, clean.Variables) {
		return nil, nil
	}
	return workload.EncodeEnvironment(&saved)
}

// keepSavedSecrets lets a workload that an earlier version has deployed keep the carriage returns in its secrets. A database may
// have such a value as its password, so the value must not change unless the operator changes the file.
func (d *draft) keepSavedSecrets(s *client.Session, stored []*workload.Spec) error {
	if d.asSaved == nil || len(stored) == 0 || stored[0].Edition >= workload.EditionLimits {
		return nil
	}

	for _, candidate := range [][]byte{d.Environment, d.asSaved} {
		isDeployed, err := deploy.HasEnvironment(s, d.Key, stored[0], candidate)
		if isDeployed || err != nil {
			d.Environment = candidate
			return err
		}
	}

	return exit.Rejected(d.Name() + ": the file of a secret has Windows line endings or a byte order mark, which the deployed secret may include\n" +
		"  Save the file with Unix line endings and without the mark. If a database has the old value as its password, change that password first.")
}
