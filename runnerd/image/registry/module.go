package registry

import (
	"context"
	"crypto/sha256"
	"io"
	"net/http"
	"net/url"
	"strings"

	"colloid.net/runnerd/image/manifest"
)

// openURL prepares the client for a module's http or https URL.
func (f *fetcher) openURL() error {
	target, err := url.Parse(f.job.Reference)
	if err != nil || target.Host == "" {
		return refuse("invalid module address %.200q", f.job.Reference)
	}

	f.who = hostName(target.Host)
	f.egressFilter, err = newEgressFilter(f.job, f.who)
	if err != nil {
		return err
	}

	f.client = &http.Client{Transport: f.egressFilter, CheckRedirect: f.egressFilter.redirect}
	if c := f.job.Credentials; c != nil {
		f.client.Transport = basic{f.egressFilter, f.who, c}
	}

	return nil
}

// resolveModule returns the digest of a module's content.
func (f *fetcher) resolveModule(ctx context.Context) (digest manifest.Digest, err error) {
	notModule := refuse("%.200s is not a WebAssembly module of at most %d bytes", f.job.Reference, f.job.SizeMax)
	if strings.HasPrefix(f.job.Reference, "oci://") {
		if err := f.open(); err != nil {
			return digest, err
		}

		text, err := f.document(ctx, "/manifests/"+f.reference.TagStr(), digest)
		if err != nil {
			return digest, err
		}

		document, err := manifest.Parse(text)
		if err != nil || !document.Wasm {
			return digest, notModule
		}

		return document.Layers[0].Digest, nil
	}

	if err := f.openURL(); err != nil {
		return digest, err
	}

	body, _, err := f.get(ctx, f.job.Reference, "")
	if err != nil {
		return digest, err
	}
	defer body.Close()

	hash := sha256.New()
	size, err := io.Copy(hash, io.LimitReader(body, f.job.SizeMax+1))
	if size > f.job.SizeMax {
		err = notModule
	}

	return manifest.Digest(hash.Sum(nil)), err
}
