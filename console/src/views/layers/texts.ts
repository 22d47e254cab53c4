/** The texts of the table of layers; `strings.ts` includes them. */

export const LAYER_TEXTS = {
  Layers: "配置分层",
  Environments: "环境",
  "All that have keys": "所有含键的环境",
  "Host (optional)": "主机（可选）",
  "Only differences": "只显示差异",
  "Give the layers of a resource, separated by commas. A later layer wins. Each value of the first placeholder gets a column.":
    "请输入资源的各层，用逗号分隔。靠后的层优先。第一个占位符的每个取值各占一列。",
  "No environment has keys that you may read. Check the layers, or name the environments.":
    "没有哪个环境含有你可读取的键。请检查各层，或指定环境名称。",
  "Only the first {count} environments are shown. Name those that you want to compare.":
    "只显示前 {count} 个环境。请指定要比较的环境。",
  "Left out, because a placeholder has no value: {layers}": "以下层因占位符没有取值而被略过：{layers}",
  "You may not read all of {layers}, so {name} is left out.":
    "你无权读取 {layers} 的全部内容，因此略过了 {name}。",
  "These layers have no keys: {layers}": "以下层没有键：{layers}",
  "Keys: {count}; with differences: {different}; revision {revision}.":
    "键：{count}；有差异：{different}；修订号 {revision}。",
  differs: "有差异",
  "not set": "未设置",
  "empty value": "空值",
};
