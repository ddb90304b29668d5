package main

import (
	"archive/tar"
	"compress/gzip"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"time"
)

// documents are the files and directories that come with the program.
var documents = []string{"README.md", "CHANGELOG.md", "LICENSE", "SECURITY.md", "THIRD_PARTY_NOTICES", "docs", "deploy/Caddyfile", "deploy/*.*"}

// entry is one file in an archive, or a directory, whose name ends with a slash.
type entry struct {
	name    string
	mode    int64
	owner   int    // 0: root
	from    string // the file's path here; empty: content
	content []byte
}

// systems are those with an archive, each with the directory of its program. On a Mac, authd runs to be tried.
var systems = []struct{ name, program string }{{"linux_amd64", "amd64"}, {"linux_arm64", "arm64"}, {"darwin_arm64", "darwin-arm64"}}

// archives writes a tar.gz for each system, with the programs, their documents and examples.
func (r release) archives() error {
	for _, system := range systems {
		top := "authd_" + r.version + "_" + system.name
		var entries []entry
		for _, name := range commands {
			entries = append(entries, entry{name: top + "/" + name, mode: 0o755, from: r.program(system.program, name)})
		}
		for _, pattern := range documents {
			paths, err := filepath.Glob(pattern)
			if err != nil {
				return err
			}
			for _, path := range paths {
				if err := filepath.WalkDir(path, func(path string, d os.DirEntry, err error) error {
					if err == nil && d.Type().IsRegular() {
						entries = append(entries, entry{name: top + "/" + path, mode: 0o644, from: path})
					}
					return err
				}); err != nil {
					return err
				}
			}
		}
		f, err := os.Create(r.file(system.name + ".tar.gz"))
		if err != nil {
			return err
		}
		packed := gzip.NewWriter(f)
		if err := writeTar(packed, entries, r.time); err != nil {
			return err
		}
		if err := packed.Close(); err != nil {
			return err
		}
		if err := f.Close(); err != nil {
			return err
		}
	}
	return nil
}

// writeTar writes an archive whose bytes depend on the entries and the time alone.
func writeTar(w io.Writer, entries []entry, at time.Time) error {
	t := tar.NewWriter(w)
	for _, e := range entries {
		if err := writeEntry(t, e, at); err != nil {
			return fmt.Errorf("packing %s: %w", e.name, err)
		}
	}
	return t.Close()
}

func writeEntry(t *tar.Writer, e entry, at time.Time) error {
	header := &tar.Header{Typeflag: tar.TypeReg, Name: e.name, Mode: e.mode, Uid: e.owner, Gid: e.owner, ModTime: at, Format: tar.FormatPAX}
	content := e.content
	if strings.HasSuffix(e.name, "/") {
		header.Typeflag = tar.TypeDir
	} else if e.from != "" {
		var err error
		if content, err = os.ReadFile(e.from); err != nil {
			return err
		}
	}
	header.Size = int64(len(content))
	if err := t.WriteHeader(header); err != nil {
		return err
	}
	_, err := t.Write(content)
	return err
}
