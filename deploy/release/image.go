package main

import (
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"os"
	"strings"
	"time"

	"golang.org/x/crypto/x509roots/fallback/bundle"
)

// imageUser is the unprivileged user ID under which the container runs.
const imageUser = 65532

// A blob is a content-addressed part of an OCI image.
type blob struct {
	MediaType   string            `json:"mediaType"`
	Digest      string            `json:"digest"`
	Size        int               `json:"size"`
	Annotations map[string]string `json:"annotations,omitempty"`

	content []byte
}

func newBlob(kind string, content []byte) blob {
	return blob{
		MediaType: "application/vnd.oci.image." + kind,
		Digest:    digest(content),
		Size:      len(content),
		content:   content,
	}
}

func (b blob) path() string { return "blobs/" + strings.Replace(b.Digest, ":", "/", 1) }

func digest(content []byte) string { return fmt.Sprintf("sha256:%x", sha256.Sum256(content)) }

// mustJSON returns the JSON encoding of value. It panics if there is none.
func mustJSON(value any) []byte {
	text, err := json.Marshal(value)
	if err != nil {
		panic(err)
	}
	return text
}

// writeImages writes a container image for each architecture. Each file is an OCI layout for podman
// and skopeo, and also has a manifest.json for Docker.
func (r release) writeImages() error {
	for _, architecture := range architectures {
		root, err := r.imageRoot(architecture)
		if err != nil {
			return err
		}
		var compressed bytes.Buffer
		z := gzip.NewWriter(&compressed)
		if _, err := z.Write(root); err != nil {
			return err
		}
		if err := z.Close(); err != nil {
			return err
		}
		layer := newBlob("layer.v1.tar+gzip", compressed.Bytes())
		config := newBlob("config.v1+json", mustJSON(r.imageConfig(architecture, digest(root))))
		manifest := newBlob("manifest.v1+json", mustJSON(map[string]any{
			"schemaVersion": 2,
			"mediaType":     "application/vnd.oci.image.manifest.v1+json",
			"config":        config,
			"layers":        []blob{layer},
		}))
		tag := strings.ReplaceAll(r.version, "+", "-") // tags cannot contain a plus sign
		manifest.Annotations = map[string]string{
			"org.opencontainers.image.ref.name": tag,
			"io.containerd.image.name":          "docker.io/library/authd:" + tag,
		}
		entries := []entry{
			{name: "oci-layout", mode: 0o644, content: mustJSON(map[string]string{"imageLayoutVersion": "1.0.0"})},
			{
				name:    "index.json",
				mode:    0o644,
				content: mustJSON(map[string]any{"schemaVersion": 2, "manifests": []blob{manifest}}),
			},
			{name: "manifest.json", mode: 0o644, content: mustJSON([]map[string]any{{
				"Config": config.path(), "RepoTags": []string{"authd:" + tag}, "Layers": []string{layer.path()},
			}})},
		}
		for _, b := range []blob{manifest, config, layer} {
			entries = append(entries, entry{name: b.path(), mode: 0o644, content: b.content})
		}
		var image bytes.Buffer
		if err := writeTar(&image, entries, r.time); err != nil {
			return err
		}
		if err := os.WriteFile(r.file("image_"+architecture+".tar"), image.Bytes(), 0o644); err != nil {
			return err
		}
	}
	return nil
}

// imageConfig returns the OCI image configuration for the layer with the digest root.
func (r release) imageConfig(architecture, root string) map[string]any {
	ports := map[string]any{}
	for _, port := range []string{"53/udp", "53/tcp", "7301/tcp", "8301/tcp", "8311/tcp"} {
		ports[port] = struct{}{}
	}
	return map[string]any{
		"architecture": architecture, "os": "linux", "created": r.time.Format(time.RFC3339),
		"rootfs": map[string]any{"type": "layers", "diff_ids": []string{root}},
		"config": map[string]any{
			"User":         fmt.Sprintf("%d:%[1]d", imageUser),
			"Env":          []string{"PATH=/usr/bin", "STATE_DIRECTORY=/var/lib/authd-dns"},
			"Entrypoint":   []string{"/usr/bin/authd"},
			"Cmd":          []string{"serve", "--config", "/etc/authd-dns/authd.toml"},
			"Volumes":      map[string]any{"/etc/authd-dns": struct{}{}, "/var/lib/authd-dns": struct{}{}},
			"ExposedPorts": ports,
			"Labels": map[string]string{
				"org.opencontainers.image.title":   "authd",
				"org.opencontainers.image.version": r.version,
			},
		},
	}
}

// imageRoot returns the file system of the image as a tar archive: the program, its data
// directory, and the root certificates for verifying webhook endpoints.
func (r release) imageRoot(architecture string) ([]byte, error) {
	var certs bytes.Buffer
	for root := range bundle.Roots() {
		if root.Constraint == nil { // a PEM bundle cannot express extra constraints
			if err := pem.Encode(&certs, &pem.Block{Type: "CERTIFICATE", Bytes: root.Certificate}); err != nil {
				return nil, err
			}
		}
	}
	var root bytes.Buffer
	err := writeTar(&root, []entry{
		{name: "etc/", mode: 0o755},
		{name: "etc/authd-dns/", mode: 0o700, owner: imageUser},
		{name: "etc/ssl/certs/ca-certificates.crt", mode: 0o644, content: certs.Bytes()},
		{name: "usr/bin/authd", mode: 0o755, from: r.program(architecture)},
		{name: "var/lib/authd-dns/", mode: 0o700, owner: imageUser},
	}, r.time)
	return root.Bytes(), err
}
