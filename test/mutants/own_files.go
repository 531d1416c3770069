package main

var (
	hostPaths    = suite{"runnerd/hostpath", "Test"}
	policyAdvice = suite{"cli/workloads", "TestAdvice|TestPathKeeps"}
	pathPolicy   = suite{"runnerd/policy", "TestAdviceGrants|TestHostOffersHundreds"}
)

// ownFileMutants each break one rule on host paths, on the advice about host policy, or on single sign-on.
var ownFileMutants = []mutant{
	{
		name:  "own-link-below-a-prefix-is-followed",
		file:  "runnerd/hostpath/hostpath.go",
		edits: []edit{{"return prefix + strings.TrimPrefix(r.Path, r.Grant.Prefix), nil", "return resolveRootLinks(r.Path)"}},
		suite: hostPaths,
	},
	{
		name:  "own-link-of-a-container-is-followed",
		file:  "runnerd/hostpath/hostpath.go",
		edits: []edit{{" || info.Uid != 0", ""}},
		suite: hostPaths,
	},
	{
		name:  "own-link-leads-to-a-system-directory",
		file:  "runnerd/hostpath/hostpath.go",
		edits: []edit{{" || workload.IsSystemPath(prefix)", ""}},
		suite: hostPaths,
	},
	{
		name:  "own-link-hides-a-home-from-the-advice",
		file:  "runnerd/hostpath/check.go",
		edits: []edit{{"LocalPathDanger(path, resolved)", "LocalPathDanger(path, path+resolved[:0])"}},
		suite: hostPaths,
	},
	{
		name:  "own-advice-asks-for-dangerous-access",
		file:  "cli/workloads/advice.go",
		edits: []edit{{"cmp.Or(m.Danger(), m.danger)", "m.danger"}},
		suite: policyAdvice,
	},
	{
		name:  "own-advice-ignores-the-host",
		file:  "cli/workloads/advice.go",
		edits: []edit{{"cmp.Or(m.Danger(), m.danger)", "m.Danger()"}},
		suite: policyAdvice,
	},
	{
		name:  "own-advice-asks-for-needless-writes",
		file:  "internal/hostaccess/hostaccess.go",
		edits: []edit{{"Project: spec.Project, ReadOnly: m.ReadOnly", "Project: spec.Project"}},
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
