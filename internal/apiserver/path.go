package apiserver

import (
	"net/url"
	"strings"
)

// cleanPath collapses repeated slashes in the path of u, and reports whether the path is
// acceptable. One signer's example configuration produces such paths, and that signer does not
// follow redirects. cleanPath rejects dot segments, to which [http.ServeMux] would reply with a
// redirect.
func cleanPath(u *url.URL) bool {
	if u.RawPath == "" && isSimplePath(u.Path) {
		return true
	}
	escaped := u.EscapedPath()
	if !strings.HasPrefix(escaped, "/") {
		return false
	}
	segments := strings.Split(escaped, "/")
	kept := make([]string, 0, len(segments))
	for i, s := range segments {
		unescaped, err := url.PathUnescape(s)
		if err != nil || unescaped == "." || unescaped == ".." {
			return false
		}
		if s != "" || i == 0 || i == len(segments)-1 && len(kept) > 1 {
			kept = append(kept, s)
		}
	}
	escaped = strings.Join(kept, "/")
	if escaped == "" {
		escaped = "/"
	}
	unescaped, err := url.PathUnescape(escaped)
	if err != nil {
		return false
	}
	u.Path, u.RawPath = unescaped, escaped
	return true
}

// isSimplePath reports whether path needs neither escaping nor cleaning. It is the fast path of
// [cleanPath].
func isSimplePath(path string) bool {
	if path == "" || path[0] != '/' {
		return false
	}
	for i := 0; i < len(path); i++ {
		switch c := path[i]; {
		case c == '.', c == '/':
			if i > 0 && path[i-1] == '/' {
				return false
			}
		case c >= 'a' && c <= 'z', c >= 'A' && c <= 'Z', c >= '0' && c <= '9', c == '-', c == '_':
		default:
			return false
		}
	}
	return true
}
