# An mdBook preprocessor. A link that leaves the manual would be dead on the site, so it becomes a
# reference to the source tree.
.[1] | walk(
  if type == "object" and has("content") then
    ("\\.\\./" * (.path | split("/") | length)) as $up
    | .content |= gsub(
        "\\[(?<text>[^\\]]*)\\]\\(\($up)(?<path>[^)#]*)[^)]*\\)";
        "\(.text) (`\(.path)` in the source tree)")
  else . end
)
