package main

var (
	hostPaths    = suite{"runnerd/hostpath", "Test"}
	policyAdvice = suite{"cli/deploy", "TestAdvice"}
	pathPolicy   = suite{"runnerd/policy", "TestAdviceGrants|TestHostOffersHundreds"}
	mountNames   = suite{"internal/hostaccess", "TestOwnDirectories"}
	hostImports  = suite{"cli/volumes", "TestImport|TestDataIsRead"}
)

// ownFileMutants each break one rule on host paths, on the advice about host policy, or on single sign-on.
var ownFileMutants = []mutant{
	{
		name:  "own-link-below-a-prefix-is-followed",
		file:  "runnerd/hostpath/hostpath.go",
		edits: []edit{{"source := prefix + strings.TrimPrefix(r.Path, r.Grant.Prefix)", "source, _ := safepath.ResolveRootLinks(r.Path)"}},
		suite: hostPaths,
	},
	{
		name:  "own-link-of-a-container-is-followed",
		file:  "internal/safepath/links_linux.go",
		edits: []edit{{"link.Owner != 0 || ", ""}},
		suite: hostPaths,
	},
	{
		name:  "own-link-leads-to-a-system-directory",
		file:  "runnerd/hostpath/hostpath.go",
		edits: []edit{{"workload.IsSystemPath(prefix)", "false"}},
		suite: hostPaths,
	},
	{
		name:  "own-link-hides-a-home-from-the-advice",
		file:  "runnerd/hostpath/check.go",
		edits: []edit{{"PathDanger(path, resolved)", "PathDanger(path, path)"}},
		suite: hostPaths,
	},
	{
		name:  "own-moved-link-of-root-is-followed",
		file:  "internal/safepath/handle_linux.go",
		edits: []edit{{"above.Uid != 0 || ", ""}},
		suite: hostPaths,
	},
	{
		name:  "own-state-is-known-by-one-name",
		file:  "internal/hostaccess/local.go",
		edits: []edit{{"names := append(t.names(path), t.namesInLayers(path)...)", "names := []string{path}"}},
		suite: mountNames,
	},
	{
		name:  "own-state-is-reached-through-a-nested-mount",
		file:  "internal/hostaccess/mounts.go",
		edits: []edit{{"append(t.Below(name), top)", "(Mounts{top})"}},
		suite: mountNames,
	},
	{
		name:  "own-state-behind-a-link-is-mounted",
		file:  "internal/hostaccess/local.go",
		edits: []edit{{"== fs.ModeSymlink", "== fs.ModeDevice"}},
		suite: hostPaths,
	},
	{
		name:  "own-kernel-file-system-is-mounted",
		file:  "runnerd/hostpath/hostpath.go",
		edits: []edit{{"mount.ExposesKernel()", "false"}},
		suite: hostPaths,
	},
	{
		name:  "own-replaced-path-is-mounted",
		file:  "runnerd/sandbox/host.go",
		edits: []edit{{"identity != m.Identity", "identity == \"\""}},
		suite: suite{"runnerd/sandbox", "TestOnlyTheChecked"},
	},
	{
		name:  "own-swapped-directory-is-given-away",
		file:  "internal/safepath/trust_linux.go",
		edits: []edit{{"!errors.Is(err, io.EOF)", "err != nil && err != io.EOF"}},
		suite: suite{"internal/safepath", "TestASwapped"},
	},
	{
		name:  "own-import-follows-any-link",
		file:  "cli/filetree/host_linux.go",
		edits: []edit{{"safepath.ResolveRootLinks(path)", "Resolve(path)"}},
		suite: hostImports,
	},
	{
		name:  "own-import-copies-the-state",
		file:  "cli/filetree/host_linux.go",
		edits: []edit{{"RefuseOwn(name, state)", "RefuseOwn(name)"}},
		suite: hostImports,
	},
	{
		name:  "own-import-reads-by-name",
		file:  "cli/filetree/data.go",
		edits: []edit{{"h, err := parent.Child(base)", "_ = parent\n\th, _, err := safepath.Follow(filepath.Join(d.Root, path.Dir(e.Name), base))"}},
		suite: hostImports,
	},
	{
		name:  "own-locked-host-is-provisioned",
		file:  "cli/provision/machine.go",
		edits: []edit{{"m.checkDisk(m.facts)", "m.checkDisk(nil)"}},
		suite: suite{"cli/provision", "TestALockedHost"},
	},
	{
		name:  "own-advice-asks-for-dangerous-access",
		file:  "cli/deploy/advice.go",
		edits: []edit{{"cmp.Or(m.Danger(), m.danger)", "m.danger"}},
		suite: policyAdvice,
	},
	{
		name:  "own-advice-ignores-the-host",
		file:  "cli/deploy/advice.go",
		edits: []edit{{"cmp.Or(m.Danger(), m.danger)", "m.Danger()"}},
		suite: policyAdvice,
	},
	{
		name:  "own-advice-asks-for-needless-writes",
		file:  "internal/hostaccess/hostaccess.go",
		edits: []edit{{"Project: spec.OriginalProject(), ReadOnly: m.ReadOnly", "Project: spec.OriginalProject()"}},
		suite: pathPolicy,
	},
	{
		name:  "own-reinstalled-host-starts-empty",
		file:  "runnerd/hostpath/hostpath.go",
		edits: []edit{{"r.IsLost || ", ""}},
		suite: hostPaths,
	},
	{
		name:  "own-unmounted-share-is-used",
		file:  "runnerd/hostpath/hostpath.go",
		edits: []edit{{`if r.Share != "" {`, "if false {"}},
		suite: hostPaths,
	},
	{
		name:  "own-host-offers-few-directories",
		file:  "runnerd/policy/container.go",
		edits: []edit{{"15 << 10", "448"}},
		suite: pathPolicy,
	},
	{
		name:  "own-sign-in-sees-one-spelling",
		file:  "addons/edged/proxy/forward_auth.go",
		edits: []edit{{"range spellings(r.URL)", "range spellings(r.URL)[:1]"}},
		suite: suite{"addons/edged/proxy", "TestNoSpellingEvades"},
	},
}

func init() { mutants = append(mutants, ownFileMutants...) }
