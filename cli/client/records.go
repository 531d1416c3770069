package client

import (
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"colloid.net/ipc/operator"
)

// Record is the file in which the operator's machine remembers something about one cluster. It is "" if there is no place for it.
type Record[T any] string

func recordIn[T any](directory PushedImages, name string) Record[T] {
	if directory == "" {
		return ""
	}
	return Record[T](filepath.Join(string(directory), fmt.Sprintf("%x.json", sha256.Sum256([]byte(name)))))
}

// Load returns the value, or nil if it is missing or unreadable.
func (r Record[T]) Load() (value *T) {
	text, err := os.ReadFile(string(r))
	if err != nil || json.Unmarshal(text, &value) != nil {
		return nil
	}
	return value
}

// Save replaces the value.
func (r Record[T]) Save(value *T) error {
	if r == "" {
		return errors.New("HOME is not set, or the host does not answer")
	}

	text, err := json.Marshal(value)
	if err != nil {
		return err
	}
	return WriteOwnFile(string(r), text)
}

// Forget removes the value, if there is one.
func (r Record[T]) Forget() { _ = os.Remove(string(r)) }

// NextImage is the image that `colloid pull` or `colloid build` has found for the next deploy of a workload.
type NextImage struct {
	operator.Resolved
	// Replaces is the digest that the workload had then, or "". If it has another now, someone has deployed since.
	Replaces string `json:"replaces,omitempty"`
}

// NextImage returns the record for a workload's name and its image line.
func (a *App) NextImage(name, image string) Record[NextImage] {
	return recordIn[NextImage](a.PushedImages(), "next image "+name+" "+image)
}

// DockerImage is what a push has found out about an image of this host's Docker.
type DockerImage struct {
	ID string `json:"id"` // Docker's
	PushedImage
}

// DockerImage returns the record of the last image that `docker compose up` has considered under a name.
func (a *App) DockerImage(name string) Record[DockerImage] {
	return recordIn[DockerImage](a.PushedImages(), "docker image "+WithTag(ShortImageName(name)))
}

// SeenWarnings returns the record of the warnings with which the operator has last deployed a Compose project.
func (a *App) SeenWarnings(project string) Record[[]string] {
	return recordIn[[]string](a.PushedImages(), "warnings "+project)
}

// MoveJournal returns the record in which format 2 has kept an unfinished move of a project from this machine's Docker.
func MoveJournal[T any](a *App, project string) Record[T] {
	return recordIn[T](a.PushedImages(), "move "+project)
}
