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

// imageUser is the user of the container. It has no name and no rights.
const imageUser = 65532

// blob is a part of an image, which others name by its content.
type blob struct {
	MediaType   string            `json:"mediaType"`
	Digest      string            `json:"digest"`
	Size        int               `json:"size"`
	Annotations map[string]string `json:"annotations,omitempty"`

	content []byte
}

func newBlob(kind string, content []byte) blob {
	return blob{MediaType: "application/vnd.oci.image." + kind, Digest: digest(content), Size: len(content), content: content}
}

func (b blob) path() string { return "blobs/" + strings.Replace(b.Digest, ":", "/", 1) }

func digest(content []byte) string { return fmt.Sprintf("sha256:%x", sha256.Sum256(content)) }

// toJSON is for values that have a text in JSON.
func toJSON(value any) []byte {
	text, err := json.Marshal(value)
	if err != nil {
		panic(err)
	}
	return text
}

// images writes a container image for each architecture. The file is an OCI layout, as podman and skopeo read it.
// Docker finds the same parts in manifest.json.
func (r release) images() error {
	for _, architecture := range architectures {
		root, err := r.imageRoot(architecture)
		if err != nil {
			return err
		}
		var packed bytes.Buffer
		z := gzip.NewWriter(&packed)
		if _, err := z.Write(root); err != nil {
			return err
		}
		if err := z.Close(); err != nil {
			return err
		}
		layer := newBlob("layer.v1.tar+gzip", packed.Bytes())
		config := newBlob("config.v1+json", toJSON(r.imageConfig(architecture, digest(root))))
		manifest := newBlob("manifest.v1+json", toJSON(map[string]any{
			"schemaVersion": 2, "mediaType": "application/vnd.oci.image.manifest.v1+json", "config": config, "layers": []blob{layer},
		}))
		tag := strings.ReplaceAll(r.version, "+", "-") // tags have no plus
		manifest.Annotations = map[string]string{"org.opencontainers.image.ref.name": tag, "io.containerd.image.name": "docker.io/library/authd:" + tag}
		entries := []entry{
			{name: "oci-layout", mode: 0o644, content: toJSON(map[string]string{"imageLayoutVersion": "1.0.0"})},
			{name: "index.json", mode: 0o644, content: toJSON(map[string]any{"schemaVersion": 2, "manifests": []blob{manifest}})},
			{name: "manifest.json", mode: 0o644, content: toJSON([]map[string]any{{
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

// imageConfig says how a container starts.
func (r release) imageConfig(architecture, root string) map[string]any {
	ports := map[string]any{}
	for _, port := range []string{"53/udp", "53/tcp", "7301/tcp", "8301/tcp", "8311/tcp"} {
		ports[port] = struct{}{}
	}
	return map[string]any{
		"architecture": architecture, "os": "linux", "created": r.time.Format(time.RFC3339),
		"rootfs": map[string]any{"type": "layers", "diff_ids": []string{root}},
		"config": map[string]any{
			"User":       fmt.Sprintf("%d:%[1]d", imageUser),
			"Env":        []string{"PATH=/usr/bin"},
			"Entrypoint": []string{"/usr/bin/authd"},
			"Cmd":        []string{"serve", "--config", "/etc/authd-dns/authd.toml"},
			"Volumes":    map[string]any{"/var/lib/authd-dns": struct{}{}}, "ExposedPorts": ports,
			"Labels": map[string]string{"org.opencontainers.image.title": "authd", "org.opencontainers.image.version": r.version},
		},
	}
}

// imageRoot is the file system of a container: the programs, places for their data, and the CAs of the web, by which
// webhooks know their receivers.
func (r release) imageRoot(architecture string) ([]byte, error) {
	var authorities bytes.Buffer
	for root := range bundle.Roots() {
		if root.Constraint == nil { // a file of certificates can't say what else a CA must not do
			if err := pem.Encode(&authorities, &pem.Block{Type: "CERTIFICATE", Bytes: root.Certificate}); err != nil {
				return nil, err
			}
		}
	}
	var root bytes.Buffer
	err := writeTar(&root, []entry{
		{name: "etc/", mode: 0o755},
		{name: "etc/authd-dns/", mode: 0o755},
		{name: "etc/ssl/certs/ca-certificates.crt", mode: 0o644, content: authorities.Bytes()},
		{name: "run/authd-dns-connector/", mode: 0o700, owner: imageUser},
		{name: "usr/bin/authd", mode: 0o755, from: r.program(architecture, "authd")},
		{name: "usr/bin/authd-connector", mode: 0o755, from: r.program(architecture, "authd-connector")},
		{name: "var/lib/authd-dns/", mode: 0o700, owner: imageUser},
		{name: "var/lib/authd-dns-connector/", mode: 0o700, owner: imageUser},
	}, r.time)
	return root.Bytes(), err
}
