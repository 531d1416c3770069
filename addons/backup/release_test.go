package backup

import (
	"bytes"
	"crypto/sha256"
	"io"
	"testing"

	"colloid.net/internal/imagearchive"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

func TestAPartialReleaseIsSavedAsTheOneBefore(t *testing.T) {
	version := func(tag string) *workload.Spec {
		return &workload.Spec{Runtime: workload.RuntimeOCI, Image: "a/b:" + tag, Replicas: 1}
	}

	// Unless a case changes that, web has taken over, worker has not, and extra is new.
	for name, test := range map[string]struct {
		change  func(web, worker, extra *definition)
		returns bool
	}{
		"an update has failed": {func(_, _, _ *definition) {}, true},
		"all have taken over":  {func(_, worker, _ *definition) { worker.spec = worker.applied }, false},
		"a new service has failed": {func(_, worker, extra *definition) {
			worker.spec = worker.applied
			extra.hasNeverServed = true
		}, true},
		"a service is only restarting": {func(_, worker, _ *definition) {
			worker.applied = version("1")
			worker.applied.Generation++
		}, false},
		"a migration has run": {func(_, _, extra *definition) {
			extra.spec.Job = true
			extra.status.State = api.WorkloadEnded
		}, false},
		"new code has had a volume": {func(web, _, _ *definition) { web.spec.Volumes = []workload.Volume{{Name: "d", MountPath: "/d"}} }, false},
		"the data was restored":     {func(web, _, _ *definition) { web.applied.RestoreID = 1 }, false},
		"a service was removed":     {func(web, _, _ *definition) { web.Key = "renamed" }, false},
	} {
		define := func(key, serving string) *definition {
			d := &definition{spec: version(serving), applied: version("2"), status: new(api.WorkloadStatus)}
			d.Key = key
			return d
		}
		web, worker, extra := define("web", "2"), define("worker", "1"), define("extra", "2")
		test.change(web, worker, extra)

		got := planReturn([]*definition{web, worker, extra}, map[string]*workload.Spec{"web": version("1"), "worker": version("1")})
		if (got != nil) != test.returns {
			t.Errorf("%s: replaced %v", name, got)
		} else if got != nil && (got["web"].Image != "a/b:1" || got["extra"].Replicas != 0) {
			t.Errorf("%s: web has %s, and extra %d replicas", name, got["web"].Image, got["extra"].Replicas)
		}
	}
}

func TestAMixtureOfReleasesIsMarked(t *testing.T) {
	version := func(tag string) *workload.Spec {
		return &workload.Spec{Runtime: workload.RuntimeOCI, Image: "a/b:" + tag, ImageDigest: [32]byte{1}, Replicas: 1}
	}

	var releases []api.Release
	for _, tag := range []string{"2", "1"} {
		spec, err := workload.Encode(version(tag))
		if err != nil {
			t.Fatal(err)
		}
		releases = append(releases, api.Release{Revisions: []api.Revision{{Key: "web", Spec: spec}, {Key: "worker", Spec: spec}}})
	}

	for serving, isMixture := range map[[2]string]bool{{"1", "1"}: false, {"2", "1"}: true, {"2", "2"}: false} {
		web := &definition{spec: version(serving[0]), applied: version("2")}
		worker := &definition{spec: version(serving[1]), applied: version("2")}
		web.Key, worker.Key = "web", "worker"

		markMixture([]*definition{web, worker}, releases)
		if web.Behind || worker.Behind != isMixture {
			t.Errorf("with the releases %s, web is marked: %t, and worker: %t", serving, web.Behind, worker.Behind)
		}
	}
}

func TestOnlyAnIntactModuleIsSaved(t *testing.T) {
	module := append([]byte("\x00asm\x01\x00\x00\x00"), make([]byte, manifestSizeMax)...)
	spec := &workload.Spec{Runtime: workload.RuntimeWasm, ImageDigest: sha256.Sum256(module)}
	open := func(imagearchive.Blob) (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(module)), nil }

	var saved bytes.Buffer
	if err := writeImage(&saved, spec, open); err != nil || !bytes.Equal(saved.Bytes(), module) {
		t.Errorf("saved %d of %d bytes: %v", saved.Len(), len(module), err)
	}

	module[len(module)-1]++
	if writeImage(io.Discard, spec, open) == nil {
		t.Error("a corrupt module was saved")
	}
}

func TestAnEarlierRevisionIsSavedWithThePresentGuards(t *testing.T) {
	version := func(digest byte, rules ...workload.RouteRule) *workload.Spec {
		route := workload.Ingress{Host: "a.example", Port: 80, Rules: rules}
		return &workload.Spec{
			Runtime: workload.RuntimeOCI, Image: "a/b:1", ImageDigest: [32]byte{digest}, Replicas: 1,
			Ports: []workload.Port{{Container: 80}}, Ingress: []workload.Ingress{route},
		}
	}

	guard := workload.RouteRule{Name: workload.RuleAllow, Value: "192.0.2.1"}
	d := &definition{spec: version(1), applied: version(2, guard)}
	d.Key = "spread.web"
	completeProject(nil, new(api.Status), []*definition{d})

	if saved, err := workload.Decode(d.Spec); err != nil || !workload.SameDefinition(saved, version(1, guard)) {
		t.Errorf("saved %+v, %v; problem: %s", saved, err, d.Problem)
	}
}
