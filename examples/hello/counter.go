package main

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
)

// dataDirectory returns the path of the volume "data", or else of one whose name ends in "-data", as in a project.
func dataDirectory() string {
	path := os.Getenv("COLLOID_VOLUME_DATA")
	for _, variable := range os.Environ() {
		name, value, _ := strings.Cut(variable, "=")
		if path == "" && strings.HasPrefix(name, "COLLOID_VOLUME_") && strings.HasSuffix(name, "_DATA") {
			path = value
		}
	}
	return path
}

// count serves a counter that is stored in the volume "data", one byte for each POST.
func count(w http.ResponseWriter, r *http.Request) {
	file, err := os.OpenFile(filepath.Join(dataDirectory(), "count"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	defer file.Close()

	total, err := file.Seek(0, io.SeekEnd)
	if r.Method == http.MethodPost {
		_, err = file.WriteString(".")
		total, _ = file.Seek(0, io.SeekCurrent) // the end may already include the byte of another request
	}

	err = errors.Join(err, file.Sync())
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}

	fmt.Fprintln(w, total)
}

func journalPath() string { return filepath.Join(dataDirectory(), "journal") }

// appendToJournal adds a line to a file in the volume "data", and answers once it is on disk.
func appendToJournal(w http.ResponseWriter, r *http.Request) {
	file, err := os.OpenFile(journalPath(), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err == nil {
		// Starting with the line break keeps this entry apart from one that a full disk has cut short.
		_, err = file.WriteString("\n" + r.PathValue("entry"))
		err = errors.Join(err, file.Sync(), file.Close())
	}

	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
	}
}

func readJournal(w http.ResponseWriter, r *http.Request) { http.ServeFile(w, r, journalPath()) }
