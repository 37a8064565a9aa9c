// The types of Yjs name these parts of a browser. A project with `skipLibCheck` does not need this file.
type Document = unknown;
type Element = unknown;
type Node = unknown;
type Text = unknown;
declare const self: unknown;
