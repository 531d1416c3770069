package runnerd

import (
	"fmt"
	"path/filepath"

	"colloid.net/internal/safepath"
	"colloid.net/runnerd/image"
)

// openImages creates the image client, which follows policy changes.
func (s *Supervisor) openImages() error {
	client, err := image.Open(image.Options{
		Directory: filepath.Join(s.options.Directory, "images"), Credentials: s.options.Credentials,
		Owners: s.options.Owners, Hosts: s.registryHosts, Command: s.options.ImagesCommand,
		Peers: peers{s}, Share: s.sharing,
	})
	s.images = client
	return err
}

// certificatesMax limits the size of a CA file, because all of them must fit in one message to the fetcher.
const certificatesMax = 16 << 10

// registryHosts returns the per-registry policy. It must not run on the supervisor goroutine.
func (s *Supervisor) registryHosts() []image.Host {
	var hosts []image.Host
	var files []string
	s.do(func() {
		for _, r := range s.policy.Registries {
			hosts = append(hosts, image.Host{Name: r.Host, HTTP: r.HTTP, Private: r.Private})
			files = append(files, r.CA)
		}
	})

	for i, path := range files {
		if path == "" {
			continue
		}

		text, err := readTrusted(s.options.Owners, path, certificatesMax)
		if err != nil {
			s.failures.Post(fmt.Sprintf("cannot read the certificates of the registry %s: %v", hosts[i].Name, err),
				"Fix that file, or its path in runnerd.policy.")
			text = []byte("none") // fail closed rather than use the system's certificates
		}

		hosts[i].CA = text
	}

	return hosts
}

// readTrusted reads a file of at most limit bytes that only owners can have changed.
func readTrusted(owners safepath.Users, path string, limit int) ([]byte, error) {
	file, _, err := owners.OpenFile(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()

	text := make([]byte, limit+1)
	n, err := file.ReadAt(text, 0)
	if n > limit {
		return nil, fmt.Errorf("%s has more than %d bytes", path, limit)
	}
	if n == 0 {
		return nil, err
	}

	return text[:n], nil
}
