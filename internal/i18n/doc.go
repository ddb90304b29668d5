// Package i18n translates the text that customers read. Each language is a JSON file that maps
// message codes to sentence templates. Programs pass around a [Message], which holds a code and its
// values, and a [Language] from the [Catalog] formats it. The package does not translate text for
// operators.
//
// A template has placeholders in braces: "Change the name to {name}". In advice, a newline
// separates the problem from the remedy. If a template ends with a placeholder, no punctuation
// follows it, because customers copy that value.
package i18n
