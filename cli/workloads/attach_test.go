package workloads_test

import (
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"colloid.net/cli/accept"
	"colloid.net/cli/client"
	"colloid.net/cli/client/paths"
	"colloid.net/cli/compose"
	"colloid.net/cli/deploy"
	"colloid.net/cli/plan"
	"colloid.net/cli/workloads"
	"colloid.net/ipc/api"
	"colloid.net/test/clitest"
)

// firstDeploy returns a project with the directory data, and the plan that deploys its service, which has some keys.
func firstDeploy(t *testing.T, keys string, use plan.Use, result plan.Result) (*compose.Project, *deploy.Change) {
	t.Helper()
	top := t.TempDir()
	text := "name: shop\nservices:\n  app: {image: app, x-colloid: {replication: sync}, " + keys + "}\n"
	if err := os.WriteFile(filepath.Join(top, "compose.yaml"), []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Mkdir(filepath.Join(top, "data"), 0o700); err != nil {
		t.Fatal(err)
	}

	project, err := compose.Open(compose.Options{Files: []string{filepath.Join(top, "compose.yaml")}})
	if err != nil {
		t.Fatal(err)
	}
	block, ok := project.PartialService("shop-app")
	if !ok {
		t.Fatalf("cannot convert %s", text)
	}

	step := &plan.Step{Result: result}
	step.Key, step.Spec = block.Key(), block.Spec
	use.Workloads = []string{step.Key}
	change := &deploy.Change{Plan: &plan.Plan{Steps: []*plan.Step{step}, Fills: []*plan.Fill{{Source: block.Fills[0], Use: use}}}}
	change.Status = new(api.Status)
	return project, change
}

func TestAFirstDeployRefusesADirectoryThatItCannotAttach(t *testing.T) {
	const data = "volumes: [./data:/data]"
	started, stopped := plan.Use{IsNew: true, IsAwaited: true, IsUsed: true}, plan.Use{IsNew: true, IsAwaited: true}

	for _, test := range []struct {
		name, keys string
		use        plan.Use
		result     plan.Result
		accepted   accept.Set
		want       string
	}{
		{name: "build context", keys: "build: ., " + data, use: started, result: plan.Created, want: ".dockerignore"},
		{name: "no access to root", keys: data, use: started, result: plan.Created, want: "./data cannot be live"},
		{name: "no start", keys: data, use: stopped, result: plan.Created, want: "--no-start"},
		{name: "accepted", keys: data, use: stopped, result: plan.Created, accepted: accept.Set{{Kind: accept.StaleDirectory}}},
		{name: "missing", keys: "volumes: [./absent:/data]", use: plan.Use{IsNew: true, IsUsed: true}, result: plan.Created},
		{name: "deployed, and never started", keys: data, use: stopped, result: plan.Unchanged},
		{name: "filled earlier", keys: data, use: plan.Use{IsAwaited: true, IsUsed: true}, result: plan.Updated},
	} {
		t.Run(test.name, func(t *testing.T) {
			project, change := firstDeploy(t, test.keys, test.use, test.result)
			variables := map[string]string{"COLLOID_SOCKET": clitest.New(t).Socket, paths.EnvironmentDirectory: t.TempDir()}
			a := &client.App{Errors: io.Discard, Variable: func(name string) string { return variables[name] }}
			a.Accepted = test.accepted

			var refusals []accept.Refusal
			err := a.With(func(s *client.Session) (err error) {
				refusals, err = workloads.ChooseDirectories(t.Context(), s, project, change)
				return err
			})

			if err != nil || (len(refusals) == 0) != (test.want == "") {
				t.Fatalf("the refusals are %v, with the error %v; want %q", refusals, err, test.want)
			}
			for _, r := range refusals {
				if r.Kind != accept.StaleDirectory || !strings.Contains(r.Message(), test.want) {
					t.Errorf("the refusal is %q, want %q", r, test.want)
				}
			}
		})
	}
}
