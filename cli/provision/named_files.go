package provision

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"colloid.net/cli/clusterfile"
	"colloid.net/internal/workload/syntax"
)

// The cluster file does not carry keys and certificates, and no host may supply them to another. A host must therefore
// have such a file before it gets a statement that names it.

// fileKeywords lists the statements, at any depth, whose arguments are files that the helper reads.
var fileKeywords = map[string][]string{
	"backup":  {"ssh_key"},
	"edged":   {"certificate", "acme_roots"},
	"runnerd": {"ca"},
}

func namedFiles(policy string, block []syntax.Statement) (paths []string) {
	for _, s := range block {
		paths = append(paths, namedFiles(policy, s.Body)...)
		for _, argument := range s.Arguments {
			if slices.Contains(fileKeywords[policy], s.Name) && strings.HasPrefix(argument.Text, "/") {
				paths = append(paths, argument.Text)
			}
		}
	}
	return paths
}

// newlyNamed returns the files that a policy names only with its pending changes.
func (f *file) newlyNamed() []string {
	before, _ := syntax.Parse(f.name, []byte(f.old)) // an invalid policy names none
	after, _ := syntax.Parse(f.name, []byte(f.text))

	known := namedFiles(f.policy(), before)
	return slices.DeleteFunc(namedFiles(f.policy(), after), func(path string) bool { return slices.Contains(known, path) })
}

// checkNamedFiles returns an error if the host lacks a file that one of some new policies names.
func (h *plannedHost) checkNamedFiles(ctx context.Context, files []*file) error {
	var paths []string
	for _, f := range files {
		paths = append(paths, f.newlyNamed()...)
	}
	if len(paths) == 0 {
		return nil
	}

	missing, err := h.run(ctx, nil, `for path; do [ -s "$path" ] || printf ' %s' "$path"; done`, paths...)
	if err == nil && missing != "" {
		err = fmt.Errorf("the host lacks%s, and the cluster file does not contain such files\n"+
			"  Copy each missing file to the host, and repeat the command.", missing)
	}
	if err != nil {
		return h.failure("check the files that its policy names", err)
	}
	return nil
}

// warnOfMissingBackups warns if the cluster's backups go to a directory in which a joining host does not find them. Unlike a key,
// the directory cannot be prepared completely before the package has created its owner.
//
// statements are those of the cluster file. Their references stay unexpanded, because the host may not be confirmed yet.
func (h *plannedHost) warnOfMissingBackups(ctx context.Context, statements []string) error {
	for _, text := range statements {
		s, err := clusterfile.ParseStatement(text)
		isDestination := err == nil && s.Name == "destination" && len(s.Arguments) == 1
		if !isDestination || !strings.HasPrefix(s.Arguments[0].Text, "/") {
			continue
		}

		directory := s.Arguments[0].Text
		found, err := h.run(ctx, nil, `[ ! -e "$1/config" ] || echo found`, directory) // every restic repository has this file
		if err != nil {
			return h.failure("look for the backups", err)
		}
		if strings.TrimSpace(found) != "found" {
			h.app.Talk("warning: the cluster's backups go to the directory %[2]s, but %[1]s has no backups there\n"+
				"  Backups and restores would fail for the volumes that move to %[1]s.\n"+
				"  Mount one network share at that path on all hosts, or change the destination to S3 or SFTP.", h.destination, directory)
		}
	}
	return nil
}

// shareScript lets the group $1 read those of the other arguments that only root can read.
const shareScript = `
group=$1
shift
find -H "$@" -maxdepth 0 -type f -gid 0 ! -perm -o=r -exec chgrp "$group" {} \; -exec chmod g=r {} \;
`

// shareNamedFiles lets the helpers of a new host read their files. The operator could not, because their groups come
// with the package.
func (h *plannedHost) shareNamedFiles(ctx context.Context) error {
	for _, f := range h.files {
		paths := f.newlyNamed()
		hasGroup := clusterfile.MayHoldSecrets(f.policy())
		if len(paths) == 0 || !hasGroup {
			continue
		}

		_, err := h.run(ctx, nil, shareScript, append([]string{"colloid-" + f.policy()}, paths...)...)
		if err != nil {
			return h.failure("let "+f.policy()+" read "+strings.Join(paths, " and "), err)
		}
	}
	return nil
}
