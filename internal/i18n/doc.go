// Package i18n has what customers read, in their languages: one file for each language, with a code and a sentence
// a line. Programs get the code and its values, and people get the sentence.
//
// A sentence has its values in braces: "Change the name to {name}". A line end in advice stands between what is wrong
// and what to do. If a value ends a sentence, people copy that value, so nothing follows it.
package i18n
