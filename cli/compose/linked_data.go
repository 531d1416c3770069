package compose

import (
	"fmt"
	"path/filepath"
)

// LinkedData is a pair of data directories that a symbolic link makes overlap. Under Docker they have the same files, but each
// would become a volume of its own.
type LinkedData struct {
	Volumes [2]string
	Problem string
}

// LinkedData finds those pairs among the directories of this machine.
func (p *Project) LinkedData() (pairs []LinkedData) {
	resolved := map[string]string{}
	sourcesOf := map[string][]string{} // by target
	for _, source := range p.data().sources {
		if target, err := filepath.EvalSymlinks(source); err == nil && !p.isOnHost(source) { // a missing one is no link
			resolved[source] = target
			sourcesOf[target] = append(sourcesOf[target], source)
		}
	}

	for _, inner := range sorted(resolved) {
		var outers []string
		for _, target := range lineage(resolved[inner]) {
			outers = append(outers, sourcesOf[target]...)
		}

		for _, outer := range outers {
			if isReported := resolved[inner] == resolved[outer] && inner < outer; isReported {
				continue
			}

			if a, b := p.volumeOf(p.dataSourceOf(inner)), p.volumeOf(p.dataSourceOf(outer)); a != b {
				pairs = append(pairs, LinkedData{[2]string{a, b}, fmt.Sprintf("%s and %s have the same files through a symbolic link, "+
					"but would become separate volumes\n  Write both mounts without the link.", p.display(inner), p.display(outer))})
			}
		}
	}
	return pairs
}
