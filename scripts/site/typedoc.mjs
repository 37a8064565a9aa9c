// A TypeDoc plugin. It names modules as users import them, and demands a comment on each optional parameter.

const MODULES = { index: "leasehold", testkit: "leasehold/testkit", yjs: "leasehold/yjs" };

/** The options of a function: its optional parameters, or the fields of one that is named `options`. */
function optionsOf(signature) {
  return (signature.parameters ?? []).flatMap((parameter) => {
    // TypeDoc itself checks the fields of a type that has a name.
    if (parameter.name === "options") return parameter.type.declaration?.children ?? [];
    return parameter.flags.isOptional || parameter.defaultValue ? [parameter] : [];
  });
}

export function load(app) {
  app.converter.on("resolveBegin", ({ project }) => {
    for (const module of project.children) module.name = MODULES[module.name];
  });
  app.on("validateProject", (project) => {
    for (const option of Object.values(project.reflections).flatMap(optionsOf)) {
      if (!option.hasComment()) app.logger.error(`${option.getFriendlyFullName()} is not explained`);
    }
  });
}
