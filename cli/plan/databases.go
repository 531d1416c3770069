package plan

import (
	"fmt"
	"path"
	"slices"
	"strings"

	"colloid.net/internal/workload"
)

// databaseChecks has a health check for each database image that accepts connections before it answers queries.
var databaseChecks = map[string]string{
	"postgres":    "pg_isready -h 127.0.0.1",
	"postgresql":  "pg_isready -h 127.0.0.1",
	"postgis":     "pg_isready -h 127.0.0.1",
	"pgvector":    "pg_isready -h 127.0.0.1",
	"timescaledb": "pg_isready -h 127.0.0.1",
	"mariadb":     "mariadb-admin ping -h 127.0.0.1",
	"mysql":       "mysqladmin ping -h 127.0.0.1",
	"mongo":       "mongosh --quiet --eval 1",
}

func healthCheck(spec *workload.Spec, _ []string) any { return spec.Health.Kind }

// adviseOnDatabase suggests the Compose settings with which the edges know when a site's database works.
func adviseOnDatabase(j *judge, database *Step) []string {
	repository, _, _ := strings.Cut(path.Base(database.Spec.Image), "@")
	repository, _, _ = strings.Cut(repository, ":")
	check, project := databaseChecks[repository], database.Spec.Project
	isServer := check != "" && !database.Spec.Job && database.Spec.WritesData()
	isRouted := func(st *Step) bool { return st.Spec.Project == project && len(st.Spec.Ingress) > 0 }
	if !isServer || !database.Spec.DockerCompatible || !slices.ContainsFunc(j.Steps, isRouted) {
		return nil
	}

	var remedy string
	service := strings.TrimPrefix(database.Name(), project+"-")
	if database.Spec.Health.Kind == workload.HealthDefault {
		remedy += fmt.Sprintf("\n  add to %s: healthcheck: {test: %s, interval: 2s, start_period: 2m}", service, check)
	}
	if !slices.ContainsFunc(dependantsOf(database, j.Steps), isRouted) {
		remedy += fmt.Sprintf("\n  add to the services that use it: depends_on: {%s: {condition: service_healthy}}", service)
	}

	if remedy == "" {
		return nil
	}
	return fault("note: to make sure that POST requests wait while the database %s restarts,%s", database.Name(), remedy)
}

// dependantsOf returns the steps whose workloads depend on a database, directly or indirectly.
func dependantsOf(database *Step, steps []*Step) []*Step {
	found := []*Step{database}
	for i := 0; i < len(found); i++ {
		namesIt := func(d workload.Dependency) bool { return d.Name == nameOf(found[i].Key) }
		for _, st := range steps {
			isKnown := slices.ContainsFunc(found, func(other *Step) bool { return other.Key == st.Key })
			if !isKnown && slices.ContainsFunc(st.Spec.DependsOn, namesIt) {
				found = append(found, st)
			}
		}
	}

	return found[1:]
}
